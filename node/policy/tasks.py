"""Validation of the requests of applications and their task workers."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice

import msgspec

from node.base.names import identifier_error
from node.interface.errors import Invalid
from node.interface.tasks import PollRequest, ReleaseRequest
from node.policy.validation import field_errors
from statemachine.model.fields import ErrorAt, limit_errors
from statemachine.model.limits import TASK_RESULT_BYTES_MAX, TEAM_LENGTH_MAX
from statemachine.model.targets import APPLICATION_NAME, QUEUE_NAME, TASK_NAME, TaskTarget
from statemachine.model.tasks import WORKER_NAME, task_job_name

ERRORS_MAX = 32


def check_poll(team: str, application: str, request: PollRequest) -> None:
    """Raise Invalid unless the poll is well formed."""
    _check(team, application, limit_errors(request) or _poll_errors(request))


def check_release(team: str, application: str, request: ReleaseRequest) -> None:
    """Raise Invalid unless the release is well formed. Its schedules are also validated like any job, later."""
    _check(team, application, limit_errors(request) or _release_errors(team, application, request))


def _check(team: str, application: str, errors: Iterable[ErrorAt]) -> None:
    names = APPLICATION_NAME.errors("application", application)
    if error := identifier_error(team, TEAM_LENGTH_MAX):
        names.append(("team", error))
    if found := list(islice(chain(names, errors), ERRORS_MAX)):
        raise Invalid(errors=field_errors(found))


def _poll_errors(request: PollRequest) -> Iterator[ErrorAt]:
    yield from WORKER_NAME.errors("worker", request.worker)
    if request.release is not None:
        yield from WORKER_NAME.errors("release", request.release)
    if request.capacity and not request.sequence:
        yield "sequence", "is required with a capacity; number the worker's polls from 1"
    if request.capacity and not request.tasks:
        yield "tasks", "is required with a capacity; list the tasks that the worker can run"
    for number, name in enumerate(request.tasks):
        yield from TASK_NAME.errors(f"tasks[{number}]", name)
    for number, name in enumerate(request.queues):
        yield from QUEUE_NAME.errors(f"queues[{number}]", name)
    for number, beat in enumerate(request.heartbeats):
        yield from limit_errors(beat, f"heartbeats[{number}].")
    for number, report in enumerate(request.results):
        yield from limit_errors(report, f"results[{number}].")
        if len(msgspec.json.encode(report.result)) > TASK_RESULT_BYTES_MAX:
            message = f"is longer than {TASK_RESULT_BYTES_MAX} bytes of JSON; store it elsewhere and return a reference"
            yield f"results[{number}].result", message


def _release_errors(team: str, application: str, request: ReleaseRequest) -> Iterator[ErrorAt]:
    yield from WORKER_NAME.errors("release", request.release)
    tasks, scheduled = set(), set()
    for number, task in enumerate(request.tasks):
        yield from TASK_NAME.errors(f"tasks[{number}].name", task.name)
        yield from limit_errors(task, f"tasks[{number}].")
        if task.name in tasks:
            yield f"tasks[{number}].name", "is listed twice"
        tasks.add(task.name)
    for number, job in enumerate(request.schedules):
        path, target = f"schedules[{number}]", job.target
        if not isinstance(target, TaskTarget) or target.application != application or target.task not in tasks:
            yield f"{path}.target", "must be a task target that names this application and one of its tasks"
        elif job.name != (name := task_job_name(application, target.task)):
            yield f"{path}.name", f"must be {name}"
        elif job.name in scheduled:
            yield f"{path}.name", "is listed twice; give one job a list of schedules instead"
        scheduled.add(job.name)
        if job.team != team:
            yield f"{path}.team", "differs from the application's team; omit it"
        if job.schedule is None:
            yield f"{path}.schedule", "is required; create a one-off job with PUT /v1/jobs/NAME instead"
