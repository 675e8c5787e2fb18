"""Jobs: create, list, read, run now."""

from __future__ import annotations

import contextlib
from typing import Any

import msgspec
from aiohttp import web

from httpapi.web.batch import BATCH_BYTES_MAX, Batch, encoded, lines_of
from httpapi.web.parameters import (
    CONSISTENCY,
    IDEMPOTENCY_KEY,
    IF_MATCH,
    JOB_STATE,
    LABEL,
    NAME,
    NAME_PART,
    PAGE,
    SORT,
    TARGET,
    TEAM,
    WITHIN,
)
from httpapi.web.parsing import (
    IDEMPOTENCY_KEY_LENGTH_MAX,
    entity_tag,
    expected_version,
    has_undecoded_body,
    idempotency_key,
    identifier,
    read_any_json,
    read_json,
    read_json_or_empty,
    reason_of,
)
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, json_response, page_response, read_headers, write_piece
from httpapi.web.time_slices import TimeSlices
from httpapi.wire import examples, render
from httpapi.wire.decode import build
from httpapi.wire.merge_patch import merged
from httpapi.wire.operations import NDJSON, Operation, Response, describes
from httpapi.wire.problem import UnsupportedMediaType
from httpapi.wire.responses import (
    JobChangedResponse,
    JobCreatedResponse,
    JobDeletedResponse,
    JobPageResponse,
    JobResponse,
    RunResponse,
    UpcomingPageResponse,
)
from node.interface import (
    NAME_LENGTH_MAX,
    FieldError,
    Invalid,
    JobChanged,
    JobFilter,
    JobRequest,
    JobSort,
    JobState,
    OverlapPolicy,
    PreconditionFailed,
    ResumeFrom,
    Scheduler,
    SharedLimit,
    TargetKind,
    TooLarge,
    Unavailable,
)


class RunNowBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/jobs/{id}:run, which may be left out. What is there takes the place of the job's."""

    args: Any = None
    overlap_policy: OverlapPolicy | None = None


class JobRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.post("/v1/jobs", self.create),
            web.get("/v1/jobs", self.list_jobs),
            web.get("/v1/jobs/{job_id:[^/:]+}", self.show),
            web.post("/v1/jobs/{job_id:[^/:]+}:run", self.run_now),
        ]

    @describes(
        Operation(
            summary="Create a job",
            tag="jobs",
            parameters=(IDEMPOTENCY_KEY,),
            body=JobRequest,
            example=examples.JOB,
            answers={
                201: Response(description="A new job.", content=JobCreatedResponse, headers=("Location", "ETag")),
                200: Response(
                    description="The job that the same key and body made before.",
                    content=JobCreatedResponse,
                    headers=("Location", "ETag"),
                ),
            },
            errors=(409,),
        )
    )
    async def create(self, request: web.Request) -> web.Response:
        """201 for a new job; 200 for the one that the same idempotency key and body have made before."""
        Query(request).done()
        draft = await read_json(request, JobRequest)
        key = idempotency_key(request, draft.idempotency_key)
        created = await self._scheduler.create_job(draft, idempotency_key=key)
        headers = {"Location": f"/v1/jobs/{created.job_id}", "ETag": entity_tag(created.version)}
        status = 201 if created.created else 200
        return json_response(render.job_created(created), status=status, headers=headers)

    @describes(
        Operation(
            summary="List jobs",
            description="In the order of their making, unless `sort` says otherwise. All filters must fit. A page "
            "looks at 10,000 jobs at most, so it may be short and still have a next.",
            tag="jobs",
            parameters=(TEAM, NAME_PART, NAME, LABEL, JOB_STATE, TARGET, SORT, *PAGE),
            answers={200: Response(description="A page of jobs.", content=JobPageResponse, headers=READ_HEADERS)},
        )
    )
    async def list_jobs(self, request: web.Request) -> web.Response:
        query = Query(request)
        where = JobFilter(
            team=query.team(),
            name=query.text("name", length_max=NAME_LENGTH_MAX),
            text=query.text("q", length_max=NAME_LENGTH_MAX),
            labels=query.labels(),
            state=query.choice("state", JobState),
            target=query.choice("target", TargetKind),
        )
        sort = query.choice("sort", JobSort)
        asked = query.page()
        query.done()
        page = await self._scheduler.jobs(where=where, sort=sort, **asked)
        return page_response(page, render.job)

    @describes(
        Operation(
            summary="Show a job",
            tag="jobs",
            parameters=(CONSISTENCY,),
            answers={200: Response(description="The job.", content=JobResponse, headers=("ETag", *READ_HEADERS))},
        )
    )
    async def show(self, request: web.Request) -> web.Response:
        query = Query(request)
        consistency = query.consistency()
        query.done()
        view, read = await self._scheduler.job(identifier(request, "job_id", "job"), consistency=consistency)
        headers = read_headers(read) | {"ETag": entity_tag(view.job.version)}
        return json_response(render.job(view), headers=headers)

    @describes(
        Operation(
            summary="Run a job now",
            tag="jobs",
            parameters=(IDEMPOTENCY_KEY,),
            body=RunNowBody,
            body_optional=True,
            example={"args": {"kind": "again"}},
            answers={201: Response(description="The manual run.", content=RunResponse, headers=("Location",))},
            errors=(409,),
        )
    )
    async def run_now(self, request: web.Request) -> web.Response:
        """201 and the manual run; the same idempotency key answers the same run."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        body = await read_json_or_empty(request, RunNowBody)
        run = await self._scheduler.run_now(
            job_id, args=body.args, overlap_policy=body.overlap_policy, idempotency_key=idempotency_key(request)
        )
        return json_response(render.run(run), status=201, headers={"Location": f"/v1/runs/{run.run_id}"})


PATCH_TRIES_MAX = 5
"""How often a patch without If-Match is merged anew because the job changed meanwhile."""


class PauseBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/jobs/{id}:pause, which may be left out."""

    reason: str | None = None


class ResumeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/jobs/{id}:resume, which may be left out."""

    since: ResumeFrom = msgspec.field(default="now", name="from")


class JobChangeRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.put("/v1/jobs/{job_id:[^/:]+}", self.replace),
            web.patch("/v1/jobs/{job_id:[^/:]+}", self.patch),
            web.delete("/v1/jobs/{job_id:[^/:]+}", self.delete),
            web.post("/v1/jobs/{job_id:[^/:]+}:pause", self.pause),
            web.post("/v1/jobs/{job_id:[^/:]+}:resume", self.resume),
            web.post("/v1/jobs/{job_id:[^/:]+}:release", self.release),
        ]

    @describes(
        Operation(
            summary="Replace a job",
            description="What the body leaves out gets its default; a paused job stays paused.",
            tag="jobs",
            parameters=(IF_MATCH,),
            body=JobRequest,
            example=examples.REPLACEMENT,
            answers={200: Response(description="The job as it is now.", content=JobChangedResponse, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def replace(self, request: web.Request) -> web.Response:
        """200 and the job as it is now. What the body leaves out gets its default; a paused job stays paused."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        version = expected_version(request)
        draft = await read_json(request, JobRequest)
        return _changed(await self._scheduler.update_job(job_id, draft, expected_version=version))

    @describes(
        Operation(
            summary="Change some fields of a job",
            description="The body is merged into the definition (RFC 7396); null takes a field back to its default.",
            tag="jobs",
            parameters=(IF_MATCH,),
            body=JobRequest,
            body_is_patch=True,
            example={"timeout_s": 900, "labels": {"env": "prod"}},
            answers={200: Response(description="The job as it is now.", content=JobChangedResponse, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def patch(self, request: web.Request) -> web.Response:
        """200 and the job as it is now. The body is merged into the definition (RFC 7396)."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        version = expected_version(request)
        body = await read_any_json(request)
        for _ in range(PATCH_TRIES_MAX):
            view, _ = await self._scheduler.job(job_id)
            if version not in (None, view.job.version):
                raise PreconditionFailed
            draft = build(JobRequest, merged(view.job, body))
            try:
                return _changed(await self._scheduler.update_job(job_id, draft, expected_version=view.job.version))
            except PreconditionFailed:
                if version is not None:
                    raise
        raise Unavailable("Nothing was done: the job changed again and again meanwhile.")

    @describes(
        Operation(
            summary="Delete a job",
            tag="jobs",
            parameters=(IF_MATCH,),
            answers={200: Response(description="It is gone.", content=JobDeletedResponse)},
        )
    )
    async def delete(self, request: web.Request) -> web.Response:
        """200. With If-Match a compare-and-set: 412 when the job has changed since."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        effective = await self._scheduler.delete_job(job_id, expected_version=expected_version(request))
        return json_response({"job_id": job_id, "effective": effective})

    @describes(
        Operation(
            summary="Pause a job",
            description="Answers when no node can start any more what it had made. Pausing a paused job changes "
            "nothing.",
            tag="jobs",
            parameters=(IF_MATCH, IDEMPOTENCY_KEY),
            body=PauseBody,
            body_optional=True,
            example={"reason": "the database moves"},
            answers={200: Response(description="The job.", content=JobChangedResponse, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def pause(self, request: web.Request) -> web.Response:
        """200 and the job; pausing a paused one changes nothing."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        body = await read_json_or_empty(request, PauseBody)
        changed = await self._scheduler.pause_job(
            job_id,
            reason=reason_of(body.reason),
            expected_version=expected_version(request),
            idempotency_key=idempotency_key(request),
        )
        return _changed(changed)

    @describes(
        Operation(
            summary="Resume a job",
            tag="jobs",
            parameters=(IF_MATCH, IDEMPOTENCY_KEY),
            body=ResumeBody,
            body_optional=True,
            example={"from": "now"},
            answers={200: Response(description="The job.", content=JobChangedResponse, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def resume(self, request: web.Request) -> web.Response:
        """200 and the job; resuming one that is not paused changes nothing."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        body = await read_json_or_empty(request, ResumeBody)
        changed = await self._scheduler.resume_job(
            job_id,
            since=body.since,
            expected_version=expected_version(request),
            idempotency_key=idempotency_key(request),
        )
        return _changed(changed)

    @describes(
        Operation(
            summary="Release a job from quarantine",
            description="The job's misfire policy applies to the ticks that it missed. Releasing a job that is not "
            "quarantined changes nothing.",
            tag="jobs",
            answers={200: Response(description="The job.", content=JobResponse)},
        )
    )
    async def release(self, request: web.Request) -> web.Response:
        """Return 200 and the job."""
        Query(request).done()
        view = await self._scheduler.release_quarantine(identifier(request, "job_id", "job"))
        return json_response(render.job(view))


def _changed(changed: JobChanged) -> web.Response:
    body = render.job(changed.view) | {"effective": changed.effective}
    return json_response(body, headers={"ETag": entity_tag(changed.view.job.version)})


NDJSON_TYPES = frozenset({NDJSON, "application/ndjson", "application/jsonl", "application/x-jsonlines"})
BATCHES_MAX = 16
"""Batches in progress on a node; each may hold BATCH_BYTES_MAX in memory. Others wait."""
NUMBER_LENGTH = 6
"""Of what a line's number adds to the request's key."""


class BatchRoutes:
    def __init__(self, scheduler: Scheduler, slices: TimeSlices) -> None:
        self._slices = slices
        self._limit = SharedLimit("concurrent batches", BATCHES_MAX)
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [web.post("/v1/jobs:batch", self.create_many)]

    @describes(
        Operation(
            summary="Create many jobs",
            description="NDJSON: a job a line, at most 10,000. The answer has a line for each, in order: "
            "`{line, status, job_id, next_run_at, version}`, or `{line, status, problem}` for one that was refused; "
            "the others stand all the same. A line may have an `idempotency_key`; with the header, those without "
            "get KEY:LINE, so that the whole request may be repeated as it is.",
            tag="jobs",
            parameters=(IDEMPOTENCY_KEY,),
            body=JobRequest,
            body_media=NDJSON,
            answers={200: Response(description="A verdict a line.", media=(NDJSON,))},
            example=examples.BATCH,
        )
    )
    async def create_many(self, request: web.Request) -> web.StreamResponse:
        """200, whatever becomes of the lines: verdicts leave while lines are still coming."""
        Query(request).done()
        key = idempotency_key(request)
        if key is not None and len(key) > IDEMPOTENCY_KEY_LENGTH_MAX - NUMBER_LENGTH:
            message = f"must have at most {IDEMPOTENCY_KEY_LENGTH_MAX - NUMBER_LENGTH} characters: line numbers follow"
            raise Invalid(errors=[FieldError(path="Idempotency-Key", message=message)])
        if request.content_type not in NDJSON_TYPES:
            raise UnsupportedMediaType(f"Send a JSON object a line with Content-Type: {NDJSON}.")
        if (request.content_length or 0) > BATCH_BYTES_MAX:
            raise TooLarge(f"The body is larger than {BATCH_BYTES_MAX} bytes; send it in parts.")
        async with self._limit.wait_and_hold():
            return await self._respond(request, Batch(self._scheduler, self._slices, key=key))

    async def _respond(self, request: web.Request, batch: Batch) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": NDJSON})
        if has_undecoded_body(request):
            response.force_close()  # if the batch ends early, the connection closes; headers cannot say so later
        await response.prepare(request)
        verdicts = batch.verdicts(lines_of(request))
        with contextlib.suppress(ConnectionError):
            async with contextlib.aclosing(verdicts):
                async for verdict in verdicts:
                    await write_piece(request, response, encoded(verdict))
        return response


WITHIN_S_DEFAULT = 3600
WITHIN_S_MAX = 7 * 86_400


class UpcomingRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [web.get("/v1/upcoming", self.upcoming)]

    @describes(
        Operation(
            summary="List what will start, in order",
            description="Runs that are made and have not started, retries, and the ticks after them as the jobs are "
            "defined now (`run_id` null). What is due already and waits is not here. Ticks that calendars exclude "
            "are left out; whether an overlap policy lets a run through is judged at its time.",
            tag="runs",
            parameters=(WITHIN, TEAM, *PAGE),
            answers={
                200: Response(
                    description="A page of what will start.", content=UpcomingPageResponse, headers=READ_HEADERS
                )
            },
            errors=(422,),
        )
    )
    async def upcoming(self, request: web.Request) -> web.Response:
        query = Query(request)
        within_s = query.duration_s("within", default_s=WITHIN_S_DEFAULT, most_s=WITHIN_S_MAX)
        team = query.team()
        asked = query.page()
        query.done()
        page = await self._scheduler.upcoming(within_s=within_s, team=team, **asked)
        return page_response(page, render.upcoming)
