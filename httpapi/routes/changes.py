"""A sequence of writes, made or tried in one request. Each needs the role and scope of its own route."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Annotated, Any, Literal, NamedTuple, cast

import msgspec
from aiohttp import web

from httpapi.formats import examples, render
from httpapi.formats.decode import build
from httpapi.formats.job_definition import credential_changes
from httpapi.formats.operations import Response
from httpapi.formats.problem import problem
from httpapi.formats.responses import ChangesValidatedResponse
from httpapi.framework import scopes
from httpapi.framework.job_requests import OWN_TEAM, job_names, job_request, patched_request
from httpapi.framework.parsing import checked_reason, merge_idempotency_keys
from httpapi.framework.respond import json_response
from httpapi.framework.routing import Routes
from httpapi.middleware.authorization import acting_as, record_denial
from httpapi.routes import groups, jobs, schedules, teams
from node.interface.audit_trail import trail
from node.interface.errors import HoraeError, Invalid, OutcomeUnknown, PreconditionFailed, Unavailable
from node.interface.jobs import JobCreated, JobName, JobPut, JobRef, NewJob
from node.policy.resources import CalendarRequest, GroupRequest, TeamRequest
from node.service.audit import CONFLICTS, Subject
from node.service.dry_run import DryRun
from node.service.scheduler import Scheduler
from node.service.state_changes import Delete, Pause, Resume, StateChange
from statemachine.model.fields import doc
from statemachine.model.limits import CHANGES_MAX
from statemachine.model.records import Job, Team
from statemachine.protocol.commands import CREATED_JOBS_MAX

route = Routes(tag="changes")

ChangeOperation = Literal[
    "put_team",
    "put_calendar",
    "put_group",
    "validate_job",
    "create_job",
    "update_job",
    "patch_job",
    "rollback_job",
    "pause_job",
    "resume_job",
    "delete_job",
]
ENDPOINTS = {
    "put_team": teams.route.endpoints[teams.put],
    "put_calendar": schedules.calendar_route.endpoints[schedules.put],
    "put_group": groups.route.endpoints[groups.put],
    "validate_job": jobs.route.endpoints[jobs.validate],
    "create_job": jobs.route.endpoints[jobs.create],
    "update_job": jobs.route.endpoints[jobs.replace],
    "patch_job": jobs.route.endpoints[jobs.patch],
    "rollback_job": jobs.route.endpoints[jobs.rollback],
    "pause_job": jobs.route.endpoints[jobs.pause],
    "resume_job": jobs.route.endpoints[jobs.resume],
    "delete_job": jobs.route.endpoints[jobs.delete],
}
SINGLE_OPERATIONS = ("put_team", "put_calendar", "put_group", "validate_job", "rollback_job")
"""The operations that are never written together with others."""
GROUP_SIZES = dict.fromkeys(SINGLE_OPERATIONS, 1) | dict.fromkeys(
    ("pause_job", "resume_job", "delete_job"), CHANGES_MAX
)
"""The changes that are written together, unless that is CREATED_JOBS_MAX."""
TURN = 50
"""Changes that are checked before yielding to the event loop."""

Json = dict[str, Any]
Outcome = Json | JobCreated | HoraeError


class ChangeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to make or try."""

    operation: Annotated[ChangeOperation, doc("The kind of request. `update_job` is a PUT to the job's ID.")]
    name: Annotated[str, doc("Name of the team, calendar, group or existing job.")] = ""
    team: Annotated[
        str | None,
        doc(
            "Team of the existing job. With `name`, it defaults to the token's team, or `default`. "
            "With only `job_id`, fail with 412 if the job has another team."
        ),
    ] = None
    job_id: Annotated[
        str | None, doc("ID of the existing job. With `name`, fail with 412 unless the job of that name has this ID.")
    ] = None
    version: Annotated[int | None, doc("Fail with 412 unless the resource has this version.")] = None
    body: Annotated[dict[str, Any], doc("Body of the request.")] = {}

    @property
    def is_by_id(self) -> bool:
        return self.job_id is not None and not self.name

    def job(self) -> JobRef:
        """Return the existing job's ID or name. Raise Invalid or Forbidden."""
        return str(self.job_id) if self.is_by_id else job_names(self.team, [self.name])[0]


class ChangesBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Requests to make or try in order."""

    changes: Annotated[list[ChangeRequest], doc("The requests.", max_items=CHANGES_MAX)]


EXAMPLE = {"changes": [{"operation": "create_job", "body": examples.JOB}]}
RESULTS = {200: Response("One result per change.", ChangesValidatedResponse)}


@route("POST", "/v1/changes", role="operator", scope=scopes.in_handler, example=EXAMPLE, responses=RESULTS)
async def make(api: Scheduler, request: web.Request, body: ChangesBody) -> web.Response:
    """Make a sequence of changes.

    Each change succeeds or fails by itself, and has its own audit entry. Consecutive changes with the same operation
    are written together, which is many times as fast as a request for each. After a change fails with 503, so do the
    later ones.
    """
    results: list[Json] = []
    unavailable = None
    for group in _groups(body.changes):
        outcomes = [unavailable] * len(group) if unavailable else await _make_audited(api, group)
        if any(isinstance(outcome, Unavailable | OutcomeUnknown) for outcome in outcomes):
            unavailable = Unavailable()
        for outcome in outcomes:
            if isinstance(outcome, HoraeError):
                record_denial(request, outcome)
        results += map(_result, outcomes)
    return json_response({"results": results})


@route("POST", "/v1/changes:validate", role="viewer", scope=scopes.in_handler, example=EXAMPLE, responses=RESULTS)
async def validate(api: Scheduler, body: ChangesBody) -> web.Response:
    """Validate a sequence of changes.

    Each change sees the accepted ones before it, and gets the error that this caller's real request would get.
    Nothing is stored.
    """
    results: list[Json] = []
    async with api.dry_runs.open() as dry_run:
        for group in _groups(body.changes):
            # A dry run has only the services that these changes use, so none can really write.
            before = await _replaced(dry_run, group)
            outcomes = await _make(cast("Scheduler", dry_run), group)
            for outcome in outcomes:
                if isinstance(outcome, Unavailable):
                    raise outcome
            tried = list(zip(outcomes, before, await _replaced(dry_run, group), strict=True))
            results += cast("list[Json]", await _each(lambda one: _tried_result(*one), tried))
    return json_response({"results": results})


def _groups(changes: Sequence[ChangeRequest]) -> Iterator[list[ChangeRequest]]:
    """Yield runs of changes with one operation and different jobs, which are independent. Raise Invalid."""
    if len(changes) > CHANGES_MAX:
        raise Invalid.of_field("changes", f"more than {CHANGES_MAX} changes; split them into several requests")
    group: list[ChangeRequest] = []
    names: set[object] = set()
    for change in changes:
        own = {name for name in (change.name, change.job_id, change.body.get("name")) if isinstance(name, str) and name}
        is_full = len(group) >= GROUP_SIZES.get(change.operation, CREATED_JOBS_MAX)
        if group and (is_full or own & names or not _is_alike(change, group[0])):
            yield group
            group = []
            names = set()
        group.append(change)
        names |= own
    if group:
        yield group


def _is_alike(change: ChangeRequest, other: ChangeRequest) -> bool:
    """A name and an ID may stand for the same job, so they are never in one group."""
    return change.operation == other.operation and change.is_by_id == other.is_by_id


async def _make_audited(api: Scheduler, group: Sequence[ChangeRequest]) -> Sequence[Outcome]:
    """Make the changes, and record the conflicts that the state machine has not."""
    operation = group[0].operation
    with trail() as recorded:
        outcomes = await _make(api, group)
    if operation in ("create_job", "validate_job") or (recorded and operation in SINGLE_OPERATIONS):
        return outcomes
    pairs = zip(group, outcomes, strict=True)
    if conflicts := [(change, outcome) for change, outcome in pairs if isinstance(outcome, CONFLICTS)]:
        with acting_as(ENDPOINTS[operation].role):
            refusals = [(_subject(change), error) for change, error in conflicts]
            action = "update_job" if operation == "patch_job" else operation
            await api.audit.record_refusals(action, refusals, recorded=recorded)
    return outcomes


def _subject(change: ChangeRequest) -> Subject:
    match change.operation:
        case "put_team":
            return Subject(about=change.name, team=change.name)
        case "put_calendar":
            return Subject(about=change.name)
        case "put_group":
            return Subject(about=change.name, team=scopes.one_team(change.body.get("team")))
        case _:
            return Subject(job=change.job())


async def _make(api: Scheduler, group: Sequence[ChangeRequest]) -> Sequence[Outcome]:
    operation = group[0].operation
    endpoint = ENDPOINTS[operation]
    await asyncio.sleep(0)
    try:
        with acting_as(endpoint.role):
            if endpoint.scope is scopes.all_teams and scopes.caller_team() is not None:
                await scopes.all_teams(api, {})
            if operation in SINGLE_OPERATIONS:
                return [await _make_single(api, group[0])]
            if operation == "create_job":
                return await _write(api.jobs.create_many, await _each(partial(_new_job, api), group))
            found = await _existing_jobs(api, group)
            if operation in ("update_job", "patch_job"):
                return await _write(api.jobs.put_many, await _each(_put, found))
            return await _write(api.jobs.change_many, await _each(_state_change, found))
    except HoraeError as error:
        return [error] * len(group)


async def _each[T, Result](
    convert: Callable[[T], Result], items: Sequence[T | HoraeError]
) -> list[Result | HoraeError]:
    """Convert the items that are no errors. An error affects only its own item."""
    results: list[Result | HoraeError] = []
    for number, item in enumerate(items, 1):
        if number % TURN == 0:
            await asyncio.sleep(0)
        try:
            results.append(item if isinstance(item, HoraeError) else convert(item))
        except HoraeError as error:
            results.append(error.with_traceback(None))
    return results


async def _write[T, Result](
    write: Callable[[list[T]], Awaitable[Sequence[Result]]], items: Sequence[T | HoraeError]
) -> list[Result | HoraeError]:
    """Pass the items that are no errors to `write`, and return its results in their places."""
    valid = [item for item in items if not isinstance(item, HoraeError)]
    results = iter(await write(valid) if valid else ())
    return [item if isinstance(item, HoraeError) else next(results) for item in items]


class _Existing(NamedTuple):
    """A change, and its job as it was just read."""

    change: ChangeRequest
    job: Job


async def _existing_jobs(api: Scheduler, group: Sequence[ChangeRequest]) -> list[_Existing | HoraeError]:
    found = await _write(api.jobs.live_jobs, await _each(ChangeRequest.job, group))
    pairs = zip(group, found, strict=True)
    return await _each(_checked, [job if isinstance(job, HoraeError) else _Existing(one, job) for one, job in pairs])


def _checked(existing: _Existing) -> _Existing:
    change, job = existing
    scopes.check_owner(job.team, "job", change.job_id or change.name)
    if change.team not in (None, OWN_TEAM, job.team):
        raise PreconditionFailed(f"The job {job.job_id} belongs to team {job.team}. Correct the team or omit it.")
    if change.job_id not in (None, job.job_id) or change.version not in (None, job.version):
        raise PreconditionFailed
    return existing


def _new_job(api: Scheduler, change: ChangeRequest) -> NewJob:
    request = job_request(change.body)
    return api.jobs.prepare(request, idempotency_key=merge_idempotency_keys(None, request.idempotency_key))


def _put(existing: _Existing) -> JobPut:
    change, job = existing
    if change.operation == "patch_job":  # The patch is merged into the version that was read.
        return JobPut(job=job.job_id, request=patched_request(job, change.body), expected_version=job.version)
    request = job_request(change.body, JobName(job.team, job.name))
    return JobPut(job=job.job_id, request=request, expected_version=change.version)


def _state_change(existing: _Existing) -> StateChange:
    change, job = existing
    if change.operation == "pause_job":
        body = build(jobs.PauseBody, change.body)
        reason = checked_reason(body.reason)
        return Pause(job_id=job.job_id, expected_version=change.version, reason=reason, until=body.until)
    if change.operation == "resume_job":
        since = build(jobs.ResumeBody, change.body).since
        return Resume(job_id=job.job_id, expected_version=change.version, since=since)
    return Delete(job_id=job.job_id, expected_version=change.version)


async def _make_single(api: Scheduler, change: ChangeRequest) -> Json:
    match change.operation:
        case "put_team":
            await teams.put(api, change.name, build(TeamRequest, change.body), change.version)
        case "put_calendar":
            await schedules.put(api, change.name, build(CalendarRequest, change.body), change.version)
        case "put_group":
            await groups.put(api, change.name, build(GroupRequest, change.body), change.version)
        case "validate_job":
            if not isinstance(api, DryRun):
                raise Invalid.of_field("operation", "validate_job changes nothing; use POST /v1/changes:validate")
            return {"job": render.job_validated(await api.validate_job(job_request(change.body)))}
        case _:
            [existing] = await _existing_jobs(api, [change])
            if isinstance(existing, HoraeError):
                raise existing
            body = build(jobs.RollbackBody, change.body)
            response = await jobs.rollback(api, existing.job.job_id, body, change.version, None)
            job = msgspec.json.decode(response.text or "")
            return {name: job[name] for name in ("job_id", "version", "effective", *render.EFFECTS) if name in job}
    return {}


def _result(outcome: Outcome) -> Json:
    if isinstance(outcome, HoraeError):
        return {"problem": problem(outcome, write=True)}
    if isinstance(outcome, JobCreated):
        effects = render.effects(outcome) | {"effective": outcome.effective is not False}
        warnings = {"warnings": outcome.warnings} if outcome.warnings else {}
        return {"job_id": outcome.job_id, "version": outcome.version, **effects, **warnings}
    return outcome


async def _replaced(dry_run: DryRun, group: Sequence[ChangeRequest]) -> Sequence[object]:
    """Return the job or team that each change replaces, as it is now. Any other value means that there is none."""
    if group[0].operation in ("update_job", "patch_job"):
        return await _write(dry_run.jobs.live_jobs, await _each(ChangeRequest.job, group))
    return [dry_run.team(change.name) if change.operation == "put_team" else None for change in group]


def _changed_credentials(before: Any, after: Any) -> Json:
    """A change that the caller may not make has changed nothing, so only an editor learns whether a value is right."""
    if not isinstance(before, Job | Team) or type(after) is not type(before) or after.version == before.version:
        return {}
    paths = [change.path for change in credential_changes(before, after)]
    return {"changed_credentials": paths} if paths else {}


def _tried_result(outcome: Outcome, before: object, after: object) -> Json:
    result = _result(outcome) | _changed_credentials(before, after)
    return {name: value for name, value in result.items() if name not in ("job_id", "version", "effective")}
