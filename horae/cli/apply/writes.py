"""The requests that write a job. They are listed as *steps*, which are either sent or tried in a dry run.

A step has the form of a change of POST /v1/changes:validate. Its `operation` is a method of the client.
"""

import datetime
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, cast

import msgspec

from horae.cli.apply.diff import (
    PLACEHOLDER_ID,
    PROGRESS_FIELDS,
    DesiredJob,
    build_patch,
    diff_job,
    without_masks,
)
from horae.cli.apply.resources import Resource
from horae.cli.support.effects import effects_of
from horae.cli.support.output import Json
from horae_sdk import AsyncClient, Refused
from horae_sdk.errors import from_problem
from node.base.clock import SystemClock
from node.cron.schedule import compile_schedule
from node.interface.errors import FieldError, Invalid
from node.policy.resources import CHANGES_MAX

FAR_FUTURE = datetime.datetime(2999, 1, 1, tzinfo=datetime.UTC).isoformat()
"""Temporary start time that keeps a new job from firing before it is paused."""
PAUSE_PATHS = frozenset(("state", "paused_until"))
STEPS_BYTES_MAX = 900_000
"""Size of the steps in one request, which may have 1 MiB."""


@dataclass
class DryRun:
    """What a dry run would have written so far: resources, and the number of new jobs of each team."""

    resources: list[Resource] = field(default_factory=list)
    new_jobs: Counter[str] = field(default_factory=Counter)

    async def check(self, client: AsyncClient, desired: DesiredJob, steps: Sequence[Json]) -> Json:
        """Try a job's steps after writing the resources that it uses. Return the last result. Raises Refused."""
        before = [resource.step for resource in self.resources if steps and resource.is_used_by(desired.definition)]
        results = await try_steps(client, [*before, *steps])
        for result in results:
            raise_problem(result)
        return {**results[-1], **effects_of(*results)} if results else {}


async def try_steps(client: AsyncClient, steps: Sequence[Json]) -> list[Json]:
    """Return the result of each step in a dry run. Raises Refused."""
    if len(steps) > CHANGES_MAX or (len(steps) > 1 and len(msgspec.json.encode(steps)) > STEPS_BYTES_MAX):
        half = len(steps) // 2
        return await try_steps(client, steps[:half]) + await try_steps(client, steps[half:])
    return [*(await client.validate_changes(cast("Any", steps)))["results"]] if steps else []


def raise_problem(result: Json) -> None:
    """Raise Refused if a result of `try_steps` is a rejection."""
    if "problem" in result:
        raise from_problem(result["problem"])


def step(operation: str, job: Json, body: Json | None = None) -> Json:
    """Return a step for the job that has the `team` and `name` of `job`."""
    return {"operation": operation, "team": job["team"], "name": job["name"], "body": body or {}}


async def write(
    client: AsyncClient, desired: DesiredJob, job: Json, steps: Sequence[Json], dry_run: DryRun | None
) -> Json:
    """Send or try the steps. Return their effects in the changed job or, in a dry run, in `job`. Raises Refused."""
    if dry_run is not None:
        return {**job, **effects_of(await dry_run.check(client, desired, steps))}
    effects: Json = {}
    for item in steps:
        send, body = getattr(client, item["operation"]), item["body"]
        if item["operation"] == "create_job":
            job = await send(body)
        elif item["operation"] in ("pause_job", "resume_job"):
            job = await send(job["job_id"], **body, version=job["version"])
        else:
            job = await send(job["job_id"], body, version=job["version"])
        effects = effects_of(effects, job)
    return {**job, **effects}


async def update_job(client: AsyncClient, desired: DesiredJob, current: Json, dry_run: DryRun | None = None) -> Json:
    """Change the job `current` to `desired` and return it. Raises Invalid, or Refused (412 if the job has changed)."""
    return await write(client, desired, current, list(_update_steps(desired, current)), dry_run)


def _update_steps(desired: DesiredJob, current: Json) -> Iterator[Json]:
    paths = {change.path for change in diff_job(desired, current)}
    if paths & PAUSE_PATHS and desired.state == "paused":
        yield _pause_step(desired, current)
    if desired.masked:
        yield step("patch_job", current, build_patch(desired, current))
    elif desired.has_secret or paths - PAUSE_PATHS:
        yield step("update_job", current, _for_update(desired.request))
    if "state" in paths and desired.state == "active":
        yield step("resume_job", desired.definition)


def _pause_step(desired: DesiredJob, job: Json) -> Json:
    return step("pause_job", job, {"reason": desired.pause_reason, "until": desired.paused_until})


async def create_job(client: AsyncClient, desired: DesiredJob, dry_run: DryRun | None = None) -> Json:
    """Create a job and return it, or {} in a dry run. Raises Refused."""
    return await write(client, desired, {}, list(_create_steps(desired)), dry_run)


def _create_steps(desired: DesiredJob) -> Iterator[Json]:
    job, is_paused = desired.definition, desired.state == "paused"
    is_delayed = is_paused and not _is_finished(desired)
    delay = {"starts_at": FAR_FUTURE, "ends_at": None} if job["run_at"] is None else {"run_at": FAR_FUTURE}
    yield step("create_job", job, desired.request | (delay if is_delayed else {}))
    if is_paused:
        yield _pause_step(desired, job)
    if is_delayed:
        yield step("update_job", job, _for_update(desired.request))


async def validate_job(client: AsyncClient, desired: DesiredJob, dry_run: DryRun | None) -> Json:
    """Have the server check a new job, and return the response of POST /v1/jobs:validate. Raises Invalid or Refused."""
    request = without_masks(desired.request)
    result = await (dry_run or DryRun()).check(client, desired, [step("validate_job", desired.definition, request)])
    return dict(result["job"])


async def validate_new_job(client: AsyncClient, desired: DesiredJob, dry_run: DryRun | None) -> DesiredJob | None:
    """Return a new job without the work that a deleted job of its name has done, or None if no work is left.

    Raises Invalid or Refused.
    """
    try:
        found = await validate_job(client, desired, dry_run)
    except Refused as rejected:
        raise _with_finished_hint(rejected) from None
    if found.get("completed_at"):
        return None
    if desired.masked:
        message = "is a masked placeholder, but a new job has no stored secret to keep; provide the actual secret"
        raise Invalid(errors=[FieldError(path=f"{part}.signing_secret", message=message) for part in desired.masked])
    if dry_run is not None and found.get("jobs_left") is not None:
        team = desired.key[0]
        dry_run.new_jobs[team] += 1
        if dry_run.new_jobs[team] > found["jobs_left"]:
            raise Invalid.of_field("team", f"team {team} would exceed max_jobs. Delete a job or raise the limit")
    used = found.get("runs_used")
    return replace(desired, request=desired.request | {"runs_used": used}) if used else desired


def _with_finished_hint(rejected: Refused) -> Invalid | Refused:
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


def _for_update(request: Json) -> dict[str, Any]:
    """Remove the fields that only apply to a new job."""
    return {name: value for name, value in request.items() if name not in ("idempotency_key", *PROGRESS_FIELDS)}


def errors_of(rejected: Invalid | Refused) -> Sequence[FieldError]:
    """Return the errors that the client or the server found in a job."""
    if isinstance(rejected, Invalid):
        return rejected.errors
    found = [FieldError(path=str(item.get("path")), message=str(item.get("message"))) for item in rejected.errors]
    return found or [FieldError(path="", message=rejected.detail)]


def format_errors(rejected: Invalid | Refused) -> list[str]:
    """Return one message for each of `errors_of(rejected)`."""
    return [f"{error.path}: {error.message}" if error.path else error.message for error in errors_of(rejected)]
