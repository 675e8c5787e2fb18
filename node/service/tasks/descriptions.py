"""Build the responses that describe tasks."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from itertools import islice

from node.base.clock import rfc3339
from node.interface.dead_runs import DeadFilter
from node.interface.tasks import DeadCauseResponse, TaskFailureResponse, TaskResponse, UnhealthyTaskResponse
from node.policy.task_summary import health_of_task, rates_per_minute
from node.service.core.paging import in_turns
from node.service.dead_groups import selected_groups
from statemachine.model.health import Health
from statemachine.model.targets import TaskTarget
from statemachine.model.tasks import Task, is_call
from statemachine.queries.read_view import ReadView
from statemachine.queries.task_index import Backlog
from statemachine.store.tasks import application_key, task_key

UNHEALTHY_READ_MAX = 10_000
CAUSES_SHOWN_MAX = 10

DeadByTask = Mapping[tuple[str, str], list[DeadCauseResponse]]
"""The causes of dead runs by application and task, the most frequent first."""


async def dead_by_task(view: ReadView, team: str) -> DeadByTask:
    runs: Counter[tuple[str, str, str]] = Counter()
    samples: dict[tuple[str, str, str], str | None] = {}
    latest = islice(view.dead_list.groups(team, None, None), UNHEALTHY_READ_MAX)
    async for group in selected_groups(view, DeadFilter(), latest):
        if group.application is not None and group.task is not None:
            key = group.application, group.task, group.cause
            runs[key] += group.runs
            samples.setdefault(key, group.latest.run_id)
    found: defaultdict[tuple[str, str], list[DeadCauseResponse]] = defaultdict(list)
    for (application, task, cause), count in runs.most_common():
        sample_run_id = samples[application, task, cause]
        found[application, task].append(DeadCauseResponse(cause=cause, runs=count, sample_run_id=sample_run_id))
    return found


async def unhealthy_tasks(view: ReadView, team: str | None) -> list[UnhealthyTaskResponse]:
    """Count the failing and the late calls of each task."""
    if next(view.task_index.names(team), None) is None:
        return []
    found = []
    for health in ("failing", "late"):
        for (owner, application, task), calls in (await _calls_by_task(view, team, health)).most_common():
            stored = view.task_index.task(task_key(application_key(owner, application), task))
            found.append(
                UnhealthyTaskResponse(
                    team=owner,
                    application=application,
                    task=task,
                    health=health,
                    calls=calls,
                    last_failure=_last_failure(stored),
                )
            )
    return found


async def _calls_by_task(view: ReadView, team: str | None, health: Health) -> Counter[tuple[str, str, str]]:
    counts: Counter[tuple[str, str, str]] = Counter()
    async for job_id, _ in in_turns(islice(view.job_index().matching(team, healths=(health,)), UNHEALTHY_READ_MAX)):
        if (job := view.job(job_id)) is not None and is_call(job):
            assert isinstance(job.target, TaskTarget)
            counts[job.team, job.target.application, job.target.task] += 1
    return counts


def task_response(
    name: str,
    task: Task,
    now_ms: int,
    *,
    backlog: Backlog,
    workers: int,
    rejected: int,
    unserved_queues: list[str],
    dead: list[DeadCauseResponse],
) -> TaskResponse:
    succeeded_per_min, failed_per_min = rates_per_minute(task, now_ms)
    return TaskResponse(
        name=name,
        declared=task.is_declared,
        health=health_of_task(task, backlog),
        paused_at=None if task.paused_ms is None else rfc3339(task.paused_ms),
        pause_reason=task.pause_reason,
        succeeded_per_min=succeeded_per_min,
        failed_per_min=failed_per_min,
        last_failure=_last_failure(task),
        max_concurrent=task.max_concurrent,
        workers=workers,
        jobs=task.jobs,
        waiting=backlog.runs,
        rejected=rejected,
        unserved_queues=unserved_queues,
        running=task.running,
        dead=sum(cause.runs for cause in dead),
        dead_causes=dead[:CAUSES_SHOWN_MAX],
        oldest_waiting_s=backlog.age_ms / 1000 if backlog.runs else None,
    )


def _last_failure(task: Task) -> TaskFailureResponse | None:
    if (error := task.last_failure) is None:
        return None
    return TaskFailureResponse(run_id=error.run_id, at=rfc3339(error.at_ms), error=error.detail or error.reason)
