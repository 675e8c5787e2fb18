"""The steps that write a job, and how they are sent or tried. A job's steps form a *chain*, which a rejection ends."""

import datetime
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from itertools import count, islice
from typing import Any

import msgspec
from msgspec.structs import replace

from horae.cli.apply.diff import PLACEHOLDER_ID, PROGRESS_FIELDS, DesiredJob, diff_job, without_masks
from horae.cli.apply.ownership import without_remembered_state
from horae.cli.apply.resources import Resource
from horae.cli.support.changes import (
    Step,
    StepResult,
    changed_credentials,
    if_unchanged,
    in_requests,
    raise_problem,
    rejection_of,
    send_steps,
    step,
    try_steps,
)
from horae.cli.support.effects import effects_of
from horae.cli.support.output import Json
from horae_sdk import AsyncClient, Refused, models
from httpapi.formats.job_definition import Change
from node.base.clock import SystemClock, unix_ms
from node.cron.schedule import compile_schedule
from node.interface.errors import FieldError, Invalid

FAR_FUTURE = datetime.datetime(2999, 1, 1, tzinfo=datetime.UTC).isoformat()
"""Temporary start time that keeps a new job from firing before it is paused."""
PAUSE_PATHS = frozenset(("state", "paused_until"))
TRIES_MAX = 5
"""Maximum tries per job when it is modified concurrently."""
VERSION_CONFLICT = 412


class Chain(msgspec.Struct, frozen=True):
    """The steps that turn `current`, which is None for a new job, into `desired`."""

    desired: DesiredJob
    current: Json | None
    steps: Sequence[Step]
    is_last_optional: bool = False
    """Whether the last step is left out if the caller's role may not make it."""

    def result_of(self, results: Sequence[StepResult]) -> StepResult:
        """Return the first rejection, or else the last result with the effects of all."""
        is_complete = len(results) >= len(self.steps)
        if self.is_last_optional and is_complete and _is_denied(results[-1]):
            results = results[:-1]
        if len(results) == 1:
            return results[0]
        combined: Any = {**results[-1], **effects_of(*results)} if results else {}
        if credentials := changed_credentials(*results):
            combined["changed_credentials"] = [change.path for change in credentials]
        return next((result for result in results if "problem" in result), combined)


def _is_denied(result: StepResult) -> bool:
    """Return whether a step was rejected for the caller's role, and not for one of its fields."""
    rejected = rejection_of(result)
    return rejected is not None and rejected.status == HTTPStatus.FORBIDDEN and not rejected.errors


@dataclass
class DryRun:
    """What a dry run would have written so far: resources, and the number of new jobs of each team."""

    resources: list[Resource] = field(default_factory=list)
    new_jobs: Counter[str] = field(default_factory=Counter)
    _jobs_left: dict[str, int | None] = field(default_factory=dict)

    async def try_chains(self, client: AsyncClient, chains: Sequence[Chain]) -> AsyncIterator[tuple[int, StepResult]]:
        """Try each chain after the resources that it uses, and yield its index and result."""
        numbers = count()
        for part in in_requests(chains, self._with_resources):
            used = [one.step for one in self.resources if any(one.is_used_by(c.desired.definition) for c in part)]
            results = iter(await try_steps(client, [*used, *(one for chain in part for one in chain.steps)]))
            rejected = [result for result in islice(results, len(used)) if "problem" in result]
            for chain in part:
                yield next(numbers), chain.result_of([*rejected, *islice(results, len(chain.steps))])

    def _with_resources(self, chain: Chain) -> list[Step]:
        return [*(one.step for one in self.resources if one.is_used_by(chain.desired.definition)), *chain.steps]

    async def count_new_job(self, client: AsyncClient, desired: DesiredJob) -> None:
        """Raise Invalid if an accepted job exceeds max_jobs together with those of the earlier requests."""
        team = desired.key[0]
        if team not in self._jobs_left:
            self._jobs_left[team] = (await validate_job(client, desired, self)).get("jobs_left")
        self.new_jobs[team] += 1
        if (left := self._jobs_left[team]) is not None and self.new_jobs[team] > left:
            raise Invalid.of_field("team", f"team {team} would exceed max_jobs. Delete a job or raise the limit")


async def send_chains(client: AsyncClient, chains: Sequence[Chain]) -> AsyncIterator[tuple[int, StepResult]]:
    """Send the chains side by side, and yield the index and result of each as it ends. Raises ClientError.

    Each step requires the version that the previous one left, so a concurrent change is always noticed.
    """
    results: dict[int, list[StepResult]] = {number: [] for number in range(len(chains))}
    while results:
        steps = {number: _next_step(chains[number], earlier) for number, earlier in results.items()}
        numbers = sorted(steps, key=lambda number: steps[number]["operation"])  # The server groups equal operations.
        places = iter(numbers)
        async for result in send_steps(client, [steps[number] for number in numbers]):
            number = next(places)
            results[number].append(result)
            if "problem" in result or len(results[number]) == len(chains[number].steps):
                yield number, chains[number].result_of(results.pop(number))


def _next_step(chain: Chain, earlier: Sequence[StepResult]) -> Step:
    job = earlier[-1] if earlier else chain.current
    item = chain.steps[len(earlier)]
    return item if job is None else if_unchanged(item, job)


def write_chains(
    client: AsyncClient, chains: Sequence[Chain], dry_run: DryRun | None
) -> AsyncIterator[tuple[int, StepResult]]:
    """Send or try chains, none of which may be empty."""
    return send_chains(client, chains) if dry_run is None else dry_run.try_chains(client, chains)


def update_chain(desired: DesiredJob, current: Json, changes: Sequence[Change]) -> Chain:
    """Return the chain that makes `changes`. The server keeps the stored value of a placeholder."""
    paths, steps = {change.path for change in changes}, []
    if paths & PAUSE_PATHS and desired.state == "paused":
        steps.append(_pause_step(desired, current))
    if desired.has_secret or paths - PAUSE_PATHS:
        steps.append(update_step(desired, current))
    if "state" in paths and desired.state == "active":
        steps.append(step("resume_job", desired.definition))
    return Chain(desired, current, steps)


async def update_job(client: AsyncClient, desired: DesiredJob, current: Json, dry_run: DryRun | None = None) -> Json:
    """Change the job `current` to `desired`. Return the effects in the changed job or, in a dry run, in the old one.

    Raises Refused, with 412 if the job has changed.
    """
    chain = update_chain(desired, current, diff_job(desired, current))
    if not chain.steps:
        return current
    [(_, result)] = [one async for one in write_chains(client, [chain], dry_run)]
    raise_problem(result)
    job = current if dry_run else await client.job(result["job_id"])
    outcome = {"effective": result.get("effective", True), "warnings": result.get("warnings", [])}
    return {**job, **outcome, **effects_of(result)}


def update_step(desired: DesiredJob, job: Json) -> Step:
    """Return the step that replaces a job, without the fields that only apply to a new one."""
    left_out = ("idempotency_key", *PROGRESS_FIELDS)
    return step("update_job", job, {name: value for name, value in desired.request.items() if name not in left_out})


def _pause_step(desired: DesiredJob, job: Json) -> Step:
    return step("pause_job", job, {"reason": desired.pause_reason, "until": desired.paused_until})


def create_chain(desired: DesiredJob) -> Chain:
    return Chain(desired, None, list(_create_steps(desired)))


def _create_steps(desired: DesiredJob) -> Iterator[Step]:
    job, is_paused = desired.definition, desired.state == "paused"
    is_delayed = is_paused and not _is_finished(desired)
    delay = {"starts_at": FAR_FUTURE, "ends_at": None} if job["run_at"] is None else {"run_at": FAR_FUTURE}
    # If the later steps fail, the next apply must not take the job for one that somebody resumed.
    yield step("create_job", job, without_remembered_state(desired).request | delay if is_delayed else desired.request)
    if is_paused:
        yield _pause_step(desired, job)
    if is_delayed:
        yield update_step(desired, job)


def is_half_created(job: Json) -> bool:
    """Return whether the steps that create a paused job were interrupted."""
    return any(job[name] and unix_ms(job[name]) == unix_ms(FAR_FUTURE) for name in ("starts_at", "run_at"))


def validation_chain(desired: DesiredJob) -> Chain:
    request = without_masks(desired.request)
    if desired.state == "paused":
        request.pop("first_tick_at", None)  # A paused job gets its times from an update, which gives it no past tick.
    return Chain(desired, None, [step("validate_job", desired.definition, request)])


async def validate_job(client: AsyncClient, desired: DesiredJob, dry_run: DryRun | None) -> models.JobValidatedResponse:
    """Have the server check a new job. Raises Refused."""
    [(_, result)] = [one async for one in (dry_run or DryRun()).try_chains(client, [validation_chain(desired)])]
    raise_problem(result)
    return result["job"]


def can_complete(desired: DesiredJob) -> bool:
    """Return whether a job can run out of work, so that a deleted job of its name may have done some of it."""
    return any(desired.definition[name] is not None for name in ("run_at", "ends_at", "max_runs"))


def remaining_work(desired: DesiredJob, found: models.JobValidatedResponse) -> DesiredJob | None:
    """Return a new job without the work that a deleted job of its name has done, or None if no work is left."""
    if found.get("completed_at"):
        return None
    used = found.get("runs_used")
    return replace(desired, request=desired.request | {"runs_used": used}) if used else desired


def check_no_placeholders(desired: DesiredJob) -> None:
    """Raise Invalid if a new job has a placeholder."""
    if desired.masked:
        message = "is a masked placeholder, but a new job has no stored secret to keep; provide the actual secret"
        raise Invalid(errors=[FieldError(path=path, message=message) for path in desired.masked])


def is_conflict(rejected: Refused, *, is_new: bool) -> bool:
    """Return True if another client created, changed or deleted the job since it was read."""
    if is_new:
        return rejected.status == HTTPStatus.CONFLICT and [error.get("path") for error in rejected.errors] == ["name"]
    return rejected.status in (HTTPStatus.NOT_FOUND, VERSION_CONFLICT)


def with_finished_hint(rejected: Refused) -> Invalid | Refused:
    """Add the remedy for a job that has run elsewhere to an error about a time in the past."""
    errors = errors_of(rejected)
    if [error.path for error in errors] not in (["run_at"], ["ends_at"]):
        return rejected
    return Invalid.of_field(
        errors[0].path, f"{errors[0].message}. To create the job without running it, set `finished: true`"
    )


def _is_finished(desired: DesiredJob) -> bool:
    """Return whether a job would be created without a tick."""
    request = desired.request
    if request.get("max_runs") and request.get("runs_used", 0) >= request["max_runs"]:
        return True
    next_ms = compile_schedule(desired.schedule, PLACEHOLDER_ID).next(SystemClock().wall_ms())
    return "finished" in request and next_ms is None


def errors_of(rejected: Invalid | Refused) -> Sequence[FieldError]:
    """Return the errors that the client or the server found in a job."""
    if isinstance(rejected, Invalid):
        return rejected.errors
    found = [FieldError(path=str(item.get("path")), message=str(item.get("message"))) for item in rejected.errors]
    return found or [FieldError(path="", message=rejected.detail)]


def format_errors(rejected: Invalid | Refused) -> list[str]:
    """Return one message for each of `errors_of(rejected)`."""
    return [f"{error.path}: {error.message}" if error.path else error.message for error in errors_of(rejected)]
