"""Jobs: create, list, read, run now."""

from __future__ import annotations

from typing import Any

import msgspec
from aiohttp import web

from httpapi.web.parameters import (
    CONSISTENCY,
    IDEMPOTENCY_KEY,
    JOB_STATE,
    LABEL,
    NAME,
    NAME_PART,
    PAGE,
    SORT,
    TARGET,
    TEAM,
)
from httpapi.web.parsing import (
    entity_tag,
    idempotency_key,
    identifier,
    read_json,
    read_json_or_empty,
)
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, json_response, page_response, read_headers
from httpapi.wire import examples, render
from httpapi.wire.operations import Answer, Operation, describes
from httpapi.wire.responses import JobAnswer, JobCreatedAnswer, JobPageAnswer, RunAnswer
from node.interface import (
    NAME_LENGTH_MAX,
    JobDraft,
    JobFilter,
    JobSort,
    JobState,
    OverlapPolicy,
    Scheduler,
    TargetKind,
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
            body=JobDraft,
            example=examples.JOB,
            answers={
                201: Answer(description="A new job.", content=JobCreatedAnswer, headers=("Location", "ETag")),
                200: Answer(
                    description="The job that the same key and body made before.",
                    content=JobCreatedAnswer,
                    headers=("Location", "ETag"),
                ),
            },
            errors=(409,),
        )
    )
    async def create(self, request: web.Request) -> web.Response:
        """201 for a new job; 200 for the one that the same idempotency key and body have made before."""
        Query(request).done()
        draft = await read_json(request, JobDraft)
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
            answers={200: Answer(description="A page of jobs.", content=JobPageAnswer, headers=READ_HEADERS)},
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
            answers={200: Answer(description="The job.", content=JobAnswer, headers=("ETag", *READ_HEADERS))},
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
            answers={201: Answer(description="The manual run.", content=RunAnswer, headers=("Location",))},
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
