"""Job routes."""

import contextlib
import dataclasses
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Any

import msgspec
from aiohttp import web

from httpapi.formats import examples, render
from httpapi.formats.job_definition import restored, version_changes
from httpapi.formats.operations import NDJSON, Response
from httpapi.formats.problem import UnsupportedMediaType, problem
from httpapi.formats.responses import (
    DeletedJobPageResponse,
    ExplanationResponse,
    JobBatchDeletedResponse,
    JobBatchResponse,
    JobChangedResponse,
    JobCreatedResponse,
    JobDeletedResponse,
    JobDiffResponse,
    JobPageResponse,
    JobResponse,
    JobSummaryPageResponse,
    JobValidatedResponse,
    JobVersionPageResponse,
    RunResponse,
)
from httpapi.framework import parameters, scopes
from httpapi.framework.batch import BATCH_BYTES_MAX, Batch, read_lines
from httpapi.framework.job_requests import check_matches_path, job_names, job_request, name_of, patched_request
from httpapi.framework.parameters import (
    IdempotencyKey,
    IfMatch,
    Paging,
    ReadConsistency,
    TeamFilter,
)
from httpapi.framework.parsing import (
    ID_LENGTH_MAX,
    IDEMPOTENCY_KEY_LENGTH_MAX,
    checked_reason,
    has_undecoded_body,
    merge_idempotency_keys,
    read_json,
)
from httpapi.framework.proxy import public_path
from httpapi.framework.respond import (
    etag,
    json_response,
    page_response,
    read_headers,
    run_response,
    write_chunk,
)
from httpapi.framework.routing import Routes
from node.base.names import REASON_LENGTH_MAX
from node.interface.errors import FieldError, HoraeError, Invalid, Malformed, PreconditionFailed, TooLarge, Unavailable
from node.interface.jobs import (
    JobChanged,
    JobCreated,
    JobFilter,
    JobName,
    JobPut,
    JobRef,
    JobSort,
    JobState,
    ResumeFrom,
)
from node.interface.responses import LabelListResponse
from node.interface.shared_limit import SharedLimit
from node.service.scheduler import Scheduler
from node.service.state_changes import Delete
from statemachine.model.fields import doc
from statemachine.model.health import HEALTHS
from statemachine.model.job_spec import SOURCE_LENGTH_MAX, JobRequest, OverlapPolicy
from statemachine.model.limits import INT_MAX, NAME_LENGTH_MAX
from statemachine.model.records import Job
from statemachine.model.targets import TargetType

route = Routes(tag="jobs")

PATCH_TRIES_MAX = 5
"""Maximum tries of a PATCH without If-Match, which is retried if another request changes the job first."""
NDJSON_TYPES = frozenset({NDJSON, "application/ndjson", "application/jsonl", "application/x-jsonlines"})
BATCHES_MAX = 16
"""Batches in progress on a node; each may hold BATCH_BYTES_MAX in memory. Others wait."""
BATCHES = web.AppKey("batches", SharedLimit)
BATCH_KEY_LENGTH_MAX = IDEMPOTENCY_KEY_LENGTH_MAX - len(":10000")
NAMES_MAX = 500
CHANGED = {200: Response("The job after the change.", JobChangedResponse, headers=("ETag",))}

encode_lines = msgspec.json.Encoder().encode_lines

SEARCH = parameters.text(
    "q",
    "Filter by a substring of the name, ignoring case. Among more than 10,000 jobs, the names that start with the text "
    "are listed first, in name order.",
    NAME_LENGTH_MAX,
)
NAME = parameters.text("name", "Filter by exact name.", NAME_LENGTH_MAX)
DELETED_NAME = parameters.text("name", "Exact name. Required.", NAME_LENGTH_MAX)
PREFIX = parameters.text(
    "prefix", "Filter by the start of the name, ignoring ASCII case. The default order is then `name`.", NAME_LENGTH_MAX
)
STATE = parameters.choice("state", "Filter by job state.", JobState)
HEALTH = parameters.choices("health", "Filter by health. Repeat the parameter or separate values with commas.", HEALTHS)
TARGET = parameters.choice("target", "Filter by target type.", TargetType)
FINISHED = parameters.boolean("finished", "Filter by whether a job has no tick left and its last runs have ended.")
CALLS = parameters.boolean(
    "calls", "Filter by whether a job is a call of a task: a one-off named APPLICATION.TASK.KEY."
)
CALENDAR = parameters.text("calendar", "Filter by a calendar in `exclude_calendars`.")
SOURCE = parameters.text(
    "source",
    "Filter by the `source.name` of a job. A value that ends with `/` selects the sources in that folder. "
    "The cluster or host alone, such as `prod` for `kubernetes:prod:default`, also matches.",
    SOURCE_LENGTH_MAX,
)
SORT = parameters.choice(
    "sort",
    "Sort order. `name` and its reverse, `-name`, ignore ASCII case. `next_run_at` lists jobs without a next run last. "
    "A cursor is valid for one order only.",
    JobSort,
)
AT = parameters.instant("at", "Explain the tick at this time, or the last one before it.")
RUN_ID = parameters.text("run_id", "Explain this run of the job.")
FROM_VERSION = parameters.integer("from_version", "Defaults to the version before the last edit.", 1, INT_MAX)
TO_VERSION = parameters.integer("to_version", "Defaults to the current version.", 1, INT_MAX)
REPLACED_ID = parameters.text("job_id", "Validate a replacement of this job instead of a new job.", ID_LENGTH_MAX)


class RunNowBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request for a manual run. Its fields override the job's for this run."""

    args: Annotated[Any, doc("JSON value passed to the target.")] = None
    overlap_policy: Annotated[OverlapPolicy | None, doc("Overlap policy for this run.")] = None


class NamesBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Jobs of one team, by name."""

    team: Annotated[str | None, doc("Team of the jobs. Defaults to the token's team, or `default`.")] = None
    names: Annotated[list[str], doc("Job names. A repeated name counts once.", max_items=NAMES_MAX)]

    def checked(self) -> list[JobName]:
        """Return the names. Raise Invalid, or Forbidden for another team."""
        if len(self.names) > NAMES_MAX:
            raise Invalid.of_field("names", f"more than {NAMES_MAX} names; split them into several requests")
        return job_names(self.team, self.names)


class PauseBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to pause a job."""

    reason: Annotated[str | None, doc("Reason for the pause.", max_length=REASON_LENGTH_MAX)] = None
    until: Annotated[
        str | None,
        doc(
            "Resume automatically at this time, or after this duration, such as `2h`. Without a UTC offset, a time is "
            "in the job's time zone."
        ),
    ] = None


class RollbackBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to restore an earlier definition of a job."""

    to_version: Annotated[int | None, doc("Version to restore. Defaults to the one before the last edit.")] = None


class ResumeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to resume a job."""

    since: Annotated[
        ResumeFrom,
        doc("`now` skips the ticks missed during the pause. `paused_at` applies the misfire policy to them."),
    ] = msgspec.field(default="now", name="from")


@route(
    "POST",
    "/v1/jobs",
    role="editor",
    scope=scopes.in_handler,
    body=JobRequest,
    example=examples.JOB,
    responses={
        201: Response("The new job.", JobCreatedResponse, headers=("Location", "ETag")),
        200: Response(
            "The job already created with this key and body.", JobCreatedResponse, headers=("Location", "ETag")
        ),
    },
    errors=(409,),
)
async def create(api: Scheduler, request: web.Request, key: IdempotencyKey) -> web.Response:
    """Create a job."""
    body = job_request(await read_json(request))
    created = await api.jobs.create(body, idempotency_key=merge_idempotency_keys(key, body.idempotency_key))
    headers = {"Location": public_path(request, f"/v1/jobs/{created.job_id}")} | etag(created.version)
    result = render.job_created(created) | render.warnings(body, created)
    return json_response(result, status=201 if created.created else 200, headers=headers)


@route(
    "POST",
    "/v1/jobs:validate",
    role="viewer",
    scope=scopes.in_handler,
    body=JobRequest,
    example=examples.JOB,
    responses={200: Response("The cluster would accept the job.", JobValidatedResponse)},
    errors=(404, 409),
)
async def validate(api: Scheduler, request: web.Request, job_id: Annotated[str | None, REPLACED_ID]) -> web.Response:
    """Validate a job.

    Responds with the error that creating or replacing the job would get, and changes nothing.
    """
    value = await read_json(request)
    body = job_request(value, None if job_id is None else await name_of(api, job_id))
    async with api.dry_runs.open() as dry_run:
        return json_response(render.job_validated(await dry_run.validate_job(body, job_id=job_id)))


@route.read("/v1/jobs", Response("A page of jobs.", JobPageResponse), role="viewer", scope=scopes.in_handler)
async def list_jobs(
    api: Scheduler,
    team: TeamFilter,
    text: Annotated[str | None, SEARCH],
    names: Annotated[dict[str, Any], NAME, PREFIX],
    labels: parameters.LabelFilter,
    filters: Annotated[dict[str, Any], STATE, HEALTH, FINISHED, TARGET, CALLS, SOURCE, CALENDAR],
    sort: Annotated[JobSort | None, SORT],
    page: Paging,
) -> web.Response:
    """List jobs.

    Jobs are listed in creation order unless `sort` is set, and must match all filters. Each page scans at most 10,000
    jobs, so a short page can still have a `next_cursor`.
    """
    where = JobFilter(text=text, labels=labels, **names, **filters)
    found = await scopes.list_by_team(
        lambda team, **at: api.jobs.list(where=dataclasses.replace(where, team=team), sort=sort, **at), team, page
    )
    progress = {"scanned": found.scanned} if found.next_cursor and not found.items else {}
    return page_response(found, render.job, **progress)


@route.read(
    "/v1/job-summaries",
    Response("A page of job summaries.", JobSummaryPageResponse),
    role="viewer",
    scope=scopes.in_handler,
)
async def list_summaries(
    api: Scheduler,
    team: TeamFilter,
    text: Annotated[str | None, SEARCH],
    names: Annotated[dict[str, Any], NAME, PREFIX],
    labels: parameters.LabelFilter,
    filters: Annotated[dict[str, Any], STATE, HEALTH, FINISHED, TARGET, CALLS, SOURCE, CALENDAR],
    page: Paging,
) -> web.Response:
    """Select jobs for a bulk change.

    Lists the same jobs as `GET /v1/jobs` at a fraction of the cost, with only the fields that `POST /v1/changes` needs.
    """
    where = JobFilter(text=text, labels=labels, **names, **filters)
    found = await scopes.list_by_team(
        lambda team, **at: api.jobs.records(where=dataclasses.replace(where, team=team), **at), team, page
    )
    return page_response(found, render.job_summary)


@route.read(
    "/v1/deleted-jobs",
    Response("A page of deleted jobs.", DeletedJobPageResponse),
    role="viewer",
    scope=scopes.in_handler,
)
async def list_deleted(
    api: Scheduler, name: Annotated[str | None, DELETED_NAME], team: TeamFilter, page: Paging
) -> web.Response:
    """Find deleted jobs by name.

    They are listed by team and then newest first, for as long as their history is kept. The finished calls of tasks
    are not listed.
    """
    if name is None:
        raise Malformed.of_field("name", "is required")
    return page_response(await scopes.list_by_team(partial(api.jobs.deleted, name), team, page), render.deleted_job)


@route.read("/v1/labels", Response("The labels in use.", LabelListResponse), role="viewer", scope=scopes.in_handler)
async def list_labels(api: Scheduler, team: TeamFilter, consistency: ReadConsistency) -> web.Response:
    """List the labels of jobs, for suggestions in a filter."""
    found, read = await api.jobs.labels(team=scopes.team_filter(team), consistency=consistency)
    return json_response(found, headers=read_headers(read))


@route.read(
    "/v1/jobs/{job_id}", Response("The job.", JobResponse, headers=("ETag",)), role="viewer", scope=scopes.in_handler
)
async def show(api: Scheduler, job_id: JobRef, consistency: ReadConsistency) -> web.Response:
    """Get a job."""
    view, read = await api.jobs.get(job_id, consistency=consistency)
    scopes.check_owner(view.job.team, "job", str(job_id))
    return json_response(render.job(view), headers=read_headers(read) | etag(view.job.version))


@route.read(
    "/v1/jobs/{job_id}/explain",
    Response("The explanation.", ExplanationResponse),
    role="viewer",
    scope=scopes.in_handler,
)
async def explain(
    api: Scheduler,
    job_id: str,
    at_ms: Annotated[int | None, AT],
    run_id: Annotated[str | None, RUN_ID],
    consistency: ReadConsistency,
) -> web.Response:
    """Explain a job, a tick or a run.

    Says why it is late, skipped, failing or waiting, and what to do. Without parameters, explains the job's present
    state.
    """
    await scopes.check_job_history(api, job_id, consistency)
    if at_ms is not None and run_id is not None:
        raise Malformed.of_field("run_id", "cannot be combined with at; send only one of them")
    found, read = await api.explanations.explain(job_id, at_ms=at_ms, run_id=run_id, consistency=consistency)
    return json_response(render.explanation(found), headers=read_headers(read))


@route.read(
    "/v1/jobs/{job_id}/versions",
    Response("A page of versions.", JobVersionPageResponse),
    role="viewer",
    scope=scopes.in_handler,
)
async def list_versions(api: Scheduler, job_id: str, page: Paging) -> web.Response:
    """List a job's versions.

    Every edit, pause and resume makes a version. A missing number is a version that is no longer kept.
    """
    await scopes.check_job_history(api, job_id, page.get("consistency", "linearizable"))
    return page_response(await api.jobs.versions(job_id, **page), render.job_version)


@route.read(
    "/v1/jobs/{job_id}/diff",
    Response("The differences.", JobDiffResponse),
    role="viewer",
    scope=scopes.in_handler,
    errors=(409,),
)
async def diff(
    api: Scheduler,
    job_id: str,
    first: Annotated[int | None, FROM_VERSION],
    second: Annotated[int | None, TO_VERSION],
    consistency: ReadConsistency,
) -> web.Response:
    """Compare two versions of a job."""
    await scopes.check_job_history(api, job_id, consistency)
    old, new, read = await api.jobs.version_pair(job_id, first, second, consistency=consistency)
    body = {"from_version": old.version, "to_version": new.version, "changes": version_changes(old, new)}
    return json_response(body, headers=read_headers(read))


@route(
    "POST",
    "/v1/jobs/{job_id}:run",
    role="operator",
    scope=scopes.job,
    body_optional=True,
    example={"args": {"kind": "again"}},
    responses={201: Response("The manual run.", RunResponse, headers=("Location",))},
    errors=(409,),
)
async def run_now(
    api: Scheduler, request: web.Request, job_id: str, body: RunNowBody, key: IdempotencyKey
) -> web.Response:
    """Run a job now."""
    run = await api.jobs.run_now(job_id, args=body.args, overlap_policy=body.overlap_policy, idempotency_key=key)
    return run_response(api, run, status=201, headers={"Location": public_path(request, f"/v1/runs/{run.run_id}")})


@route(
    "POST",
    "/v1/jobs:batch",
    role="editor",
    scope=scopes.in_handler,
    body=JobRequest,
    body_media=NDJSON,
    example=examples.BATCH,
    responses={200: Response("One result per line.", media=(NDJSON,))},
)
async def create_many(api: Scheduler, request: web.Request, key: IdempotencyKey) -> web.StreamResponse:
    """Create jobs in bulk.

    The body is NDJSON with one job per line, up to 10,000. The response has one result per job, in order:
    `{line, status, job_id, next_run_at, version}`, or `{line, status, problem}` if the job was rejected. A rejected
    line does not affect the others, and a saved one may have `warnings`. A line may have its own `idempotency_key`. If
    the header is set, the other lines use the key KEY:LINE, so the whole request is safe to retry.
    """
    return await _batch(api, request, key, replaces=False)


@route(
    "PUT",
    "/v1/jobs:batch",
    role="editor",
    scope=scopes.in_handler,
    body=JobRequest,
    body_media=NDJSON,
    example=examples.BATCH,
    responses={200: Response("One result per line.", media=(NDJSON,))},
)
async def put_many(api: Scheduler, request: web.Request, key: IdempotencyKey) -> web.StreamResponse:
    """Create or replace jobs in bulk.

    Like creating jobs in bulk, except that each line is a PUT by name. Its status is 201 for a new job and 200 for a
    replaced or unchanged one, and its result includes `effective`. A name may appear only once.
    """
    return await _batch(api, request, key, replaces=True)


async def _batch(api: Scheduler, request: web.Request, key: str | None, *, replaces: bool) -> web.StreamResponse:
    if key is not None and len(key) > BATCH_KEY_LENGTH_MAX:
        message = f"must have at most {BATCH_KEY_LENGTH_MAX} characters, because line numbers are appended"
        raise Invalid(errors=[FieldError(path="Idempotency-Key", message=message)])
    if request.content_type not in NDJSON_TYPES:
        raise UnsupportedMediaType(f"Send one JSON object per line with Content-Type: {NDJSON}.")
    if (request.content_length or 0) > BATCH_BYTES_MAX:
        raise TooLarge(f"The body is larger than {BATCH_BYTES_MAX} bytes; split it into several requests.")
    async with request.app[BATCHES].wait_and_hold():
        response = web.StreamResponse(headers={"Content-Type": NDJSON})
        if has_undecoded_body(request):
            response.force_close()  # if the batch ends early, the connection closes; headers cannot say so later
        await response.prepare(request)
        batch = Batch(api, key=key, replaces=replaces)  # checks each line's team
        results = batch.results(read_lines(request))
        with contextlib.suppress(ConnectionError):
            async with contextlib.aclosing(results):
                async for group in results:
                    await write_chunk(request, response, encode_lines(group))
        return response


@route(
    "POST",
    "/v1/jobs:batchGet",
    role="viewer",
    scope=scopes.in_handler,
    example={"names": ["nightly-report", "remind/42"]},
    responses={200: Response("The jobs.", JobBatchResponse)},
)
async def get_many(api: Scheduler, body: NamesBody) -> web.Response:
    """Get jobs by name."""
    names = body.checked()
    found = await api.jobs.get_many(names)
    items = [render.job(view) for view in found.values() if view is not None]
    missing = [name.name for name, view in found.items() if view is None]
    return json_response({"items": items, "missing": missing, "remaining": [name.name for name in names[len(found) :]]})


@route(
    "POST",
    "/v1/jobs:batchDelete",
    role="editor",
    scope=scopes.in_handler,
    example={"names": ["remind/42", "remind/43"]},
    responses={200: Response("One result per name.", JobBatchDeletedResponse)},
)
async def delete_many(api: Scheduler, body: NamesBody) -> web.Response:
    """Delete jobs by name.

    A malformed name fails the whole request. Any other error affects only its own name.
    """
    names = body.checked()
    results = zip(names, await api.jobs.change_many([Delete(job_id=name) for name in names]), strict=True)
    return json_response({"results": [{"name": name.name, **_deletion(result)} for name, result in results]})


def _put_action(arguments: scopes.Arguments) -> str:
    return "create_job" if arguments["only_new"] or arguments["version"] == 0 else "update_job"


@route(
    "PUT",
    "/v1/jobs/{job_id}",
    role="editor",
    scope=scopes.in_handler,
    audit=_put_action,
    body=JobRequest,
    example=examples.JOB,
    responses=CHANGED | {201: Response("The new job.", JobChangedResponse, headers=("ETag",))},
    errors=(409,),
)
async def replace(
    api: Scheduler,
    request: web.Request,
    job_id: JobRef,
    version: IfMatch,
    only_new: Annotated[bool, parameters.IF_NONE_MATCH],
    key: IdempotencyKey,
) -> web.Response:
    """Create or replace a job.

    A name that no job has creates one. `name` and `team` default to those of the path, and other omitted fields are
    reset to their defaults. An unchanged definition changes nothing. A paused job stays paused, and an imported job
    keeps its `source`. A fetched job can be sent as it is: its read-only fields are ignored, and masked secrets kept.
    """
    value, has_if_match = await read_json(request), "If-Match" in request.headers
    if only_new and has_if_match:
        raise Malformed.of_field("If-None-Match", "cannot be combined with If-Match; send only one of them")
    if isinstance(job_id, JobName):
        check_matches_path(body := job_request(value, job_id), job_id)
        key = merge_idempotency_keys(key, body.idempotency_key)
        body = msgspec.structs.replace(body, idempotency_key=None)
    else:
        body = job_request(value, await name_of(api, job_id))
    put = JobPut(
        job=job_id,
        request=body,
        idempotency_key=key,
        expected_version=0 if only_new else version,
        expected_id=value.get("job_id") if version and isinstance(job_id, JobName) else None,
        must_exist=has_if_match and version is None,
    )
    return _changed(await api.jobs.put(put), is_saved=True)


@route(
    "PATCH",
    "/v1/jobs/{job_id}",
    role="editor",
    scope=scopes.in_handler,
    audit="update_job",
    body=JobRequest,
    body_is_patch=True,
    example={"timeout_s": 900, "labels": {"env": "prod"}},
    responses=CHANGED,
    errors=(409,),
)
async def patch(
    api: Scheduler, request: web.Request, job_id: JobRef, version: IfMatch, key: IdempotencyKey
) -> web.Response:
    """Update fields of a job.

    The body is a JSON merge patch (RFC 7396). Null resets a field to its default.
    """
    body = await read_json(request)

    async def patched(job: Job) -> JobPut:
        return JobPut(job=job.job_id, request=patched_request(job, body), patch=body)

    return await _edit(api, job_id, version, key, patched)


@route(
    "POST",
    "/v1/jobs/{job_id}:rollback",
    role="editor",
    scope=scopes.in_handler,
    audit="rollback_job",
    body_optional=True,
    example={"to_version": 1},
    responses=CHANGED,
    errors=(409,),
)
async def rollback(
    api: Scheduler, job_id: JobRef, body: RollbackBody, version: IfMatch, key: IdempotencyKey
) -> web.Response:
    """Restore an earlier definition of a job.

    This is an update like any other: it is validated, makes a new version, and leaves a paused job paused.
    """

    async def rolled_back(job: Job) -> JobPut:
        old, _, _ = await api.jobs.version_pair(job.job_id, body.to_version, job.version)
        request, asked = job_request(restored(api.jobs.with_credentials(old))), {"to_version": body.to_version}
        return JobPut(job=job.job_id, request=request, patch=asked, restored_version=old.version)

    return await _edit(api, job_id, version, key, rolled_back)


async def _edit(
    api: Scheduler, job_id: JobRef, version: int | None, key: str | None, put_of: Callable[[Job], Awaitable[JobPut]]
) -> web.Response:
    """Read a job and replace it with a definition that depends on it."""
    for _ in range(PATCH_TRIES_MAX):
        job = (await api.jobs.get(job_id))[0].job
        scopes.check_owner(job.team, "job", str(job_id))  # the update below fails if the job changes meanwhile
        if version == 0 or (key is None and version not in (None, job.version)):  # A key may mark a repeated request.
            raise PreconditionFailed
        put = msgspec.structs.replace(await put_of(job), idempotency_key=key, expected_version=version or job.version)
        try:
            return _changed(await api.jobs.put(put), is_saved=True)
        except PreconditionFailed:
            if version is not None:
                raise
    raise Unavailable("The job was modified concurrently; no change was applied. Retry the request.")


@route(
    "DELETE",
    "/v1/jobs/{job_id}",
    role="editor",
    scope=scopes.job,
    audit="delete_job",
    responses={200: Response("The job was deleted.", JobDeletedResponse)},
)
async def delete(api: Scheduler, job_id: JobRef, version: IfMatch) -> web.Response:
    """Delete a job."""
    deleted = await api.jobs.delete(job_id, expected_version=version)
    return json_response({"job_id": deleted.job_id, **render.effects(deleted)})


@route(
    "POST",
    "/v1/jobs/{job_id}:pause",
    role="operator",
    scope=scopes.job,
    audit="pause_job",
    body_optional=True,
    example={"reason": "database migration"},
    responses=CHANGED,
    errors=(409,),
)
async def pause(api: Scheduler, job_id: str, body: PauseBody, version: IfMatch, key: IdempotencyKey) -> web.Response:
    """Pause a job.

    Responds once no node can start a run that was scheduled before the pause. Pausing a paused job only sets or
    removes the end of its pause.
    """
    reason = checked_reason(body.reason)
    return _changed(
        await api.jobs.pause(job_id, reason=reason, until=body.until, expected_version=version, idempotency_key=key)
    )


@route(
    "POST",
    "/v1/jobs/{job_id}:resume",
    role="operator",
    scope=scopes.job,
    audit="resume_job",
    body_optional=True,
    example={"from": "now"},
    responses=CHANGED,
    errors=(409,),
)
async def resume(api: Scheduler, job_id: str, body: ResumeBody, version: IfMatch, key: IdempotencyKey) -> web.Response:
    """Resume a job.

    From `now`, a schedule's ticks during the pause are skipped. Waiting runs and the time of a one-off job are kept.
    Resuming a job that is not paused has no effect.
    """
    return _changed(await api.jobs.resume(job_id, since=body.since, expected_version=version, idempotency_key=key))


@route(
    "POST",
    "/v1/jobs/{job_id}:release",
    role="admin",
    scope=scopes.job,
    responses={200: Response("The job.", JobResponse)},
)
async def release(api: Scheduler, job_id: str) -> web.Response:
    """Release a job from quarantine.

    The job's misfire policy applies to the ticks that it missed. Releasing a job that is not quarantined has no effect.
    """
    return json_response(render.job(await api.jobs.release(job_id)))


def _changed(changed: JobChanged, *, is_saved: bool = False) -> web.Response:
    body = render.job(changed.view) | render.effects(changed)
    if is_saved:
        body |= render.warnings(changed.view.job, changed)
    return json_response(body, status=201 if changed.created else 200, headers=etag(changed.view.job.version))


def _deletion(result: JobCreated | HoraeError) -> dict[str, Any]:
    if isinstance(result, HoraeError):
        return {"status": result.status, "problem": problem(result, write=True)}
    return {"status": 200, "job_id": result.job_id, **render.effects(result)}
