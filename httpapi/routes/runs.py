"""Runs: the history of a job, and single runs."""

from __future__ import annotations

from dataclasses import asdict

import msgspec
from aiohttp import web

from httpapi.web.parameters import CONSISTENCY, FROM, IDEMPOTENCY_KEY, JOB_ID, ONLY_DEAD, PAGE, RUN_STATES, TEAM, UNTIL
from httpapi.web.parsing import idempotency_key, identifier, on_one_line, read_json, read_json_or_empty, reason_of
from httpapi.web.query import Query
from httpapi.web.respond import READ_HEADERS, json_response, page_response, read_headers
from httpapi.wire import render
from httpapi.wire.operations import Operation, Response, describes
from httpapi.wire.problem import Forbidden
from httpapi.wire.responses import (
    HeartbeatResponse,
    RedrivenResponse,
    RunCancelledResponse,
    RunPageResponse,
    RunResponse,
)
from node.interface import (
    CALLER,
    TEAM_LENGTH_MAX,
    Completion,
    CompletionOutcome,
    FieldError,
    Invalid,
    RunState,
    Scheduler,
    identifier_error,
)


class CancelBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/runs/{id}:cancel, which may be left out."""

    reason: str | None = None


class NoBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A body that may be left out, and says nothing."""


class RedriveBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/runs:redrive: whose dead runs, and behind which."""

    team: str | None = None
    job_id: str | None = None
    cursor: str | None = None


class RunRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.get("/v1/jobs/{job_id:[^/:]+}/runs", self.list_runs),
            web.get("/v1/runs/{run_id:[^/:]+}", self.show),
            web.get("/v1/runs", self.list_dead),
            web.post("/v1/runs/{run_id:[^/:]+}:cancel", self.cancel),
            web.post("/v1/runs/{run_id:[^/:]+}:redrive", self.redrive),
            web.post("/v1/runs:redrive", self.redrive_many),
        ]

    @describes(
        Operation(
            summary="List a job's runs, newest first",
            tag="runs",
            parameters=(RUN_STATES, FROM, UNTIL, *PAGE),
            answers={
                200: Response(
                    description="A page of runs; skips are runs, too.", content=RunPageResponse, headers=READ_HEADERS
                )
            },
        )
    )
    async def list_runs(self, request: web.Request) -> web.Response:
        """Newest first. `from` is inclusive, `to` is not; both mean the due time."""
        query = Query(request)
        states, (from_ms, to_ms) = query.states(), query.span_ms()
        asked = query.page()
        query.done()
        page = await self._scheduler.runs_of_job(
            identifier(request, "job_id", "job"),
            states=states,
            from_ms=_since_epoch(from_ms),
            to_ms=_since_epoch(to_ms),
            **asked,
        )
        return page_response(page, render.run)

    @describes(
        Operation(
            summary="Show a run",
            tag="runs",
            parameters=(CONSISTENCY,),
            answers={200: Response(description="The run.", content=RunResponse, headers=READ_HEADERS)},
        )
    )
    async def show(self, request: web.Request) -> web.Response:
        query = Query(request)
        consistency = query.consistency()
        query.done()
        run, read = await self._scheduler.run(identifier(request, "run_id", "run"), consistency=consistency)
        return json_response(render.run(run), headers=read_headers(read))

    @describes(
        Operation(
            summary="List dead runs, newest first",
            tag="runs",
            parameters=(ONLY_DEAD, TEAM, JOB_ID, *PAGE),
            answers={200: Response(description="A page of runs.", content=RunPageResponse, headers=READ_HEADERS)},
            errors=(404,),
        )
    )
    async def list_dead(self, request: web.Request) -> web.Response:
        """Dead runs of all jobs, or of a team's or one job's, newest first. Other states are listed by job."""
        query = Query(request)
        states, team, job_id = query.states(), query.team(), query.text("job_id")
        asked = query.page()
        if states != (RunState.DEAD,):
            query.refuse("state", "must be dead; runs in other states are listed by job: /v1/jobs/{id}/runs")
        if team is not None and job_id is not None:
            query.refuse("team", "leave it out beside job_id: a job has one team")
        query.done()
        if job_id is None:
            page = await self._scheduler.dead_runs(team=team, **asked)
        else:
            page = await self._scheduler.runs_of_job(job_id, states=states, **asked)
        return page_response(page, render.run)

    @describes(
        Operation(
            summary="Try a dead run anew",
            tag="runs",
            parameters=(IDEMPOTENCY_KEY,),
            body=NoBody,
            body_optional=True,
            example={},
            answers={200: Response(description="The run, which begins anew.", content=RunResponse)},
            errors=(409,),
        )
    )
    async def redrive(self, request: web.Request) -> web.Response:
        """200 and the run, which begins anew. A repeat is refused while it is not dead again, so no idempotency key is
        kept for it."""
        Query(request).done()
        run_id = identifier(request, "run_id", "run")
        idempotency_key(request)
        await read_json_or_empty(request, NoBody)
        return json_response(render.run(await self._scheduler.redrive_run(run_id)))

    @describes(
        Operation(
            summary="Try dead runs of a job or a team anew",
            tag="runs",
            parameters=(IDEMPOTENCY_KEY,),
            body=RedriveBody,
            example={"team": "billing"},
            answers={200: Response(description="How many.", content=RedrivenResponse)},
            errors=(404, 409),
        )
    )
    async def redrive_many(self, request: web.Request) -> web.Response:
        """200 and how many. What has been redriven is not dead any more, so repeating it does no harm; the cursor
        goes on behind what could not be."""
        Query(request).done()
        idempotency_key(request)
        body = await read_json(request, RedriveBody)
        fault = None if body.team is None else identifier_error(body.team, TEAM_LENGTH_MAX)
        if fault is not None:
            raise Invalid(errors=[FieldError(path="team", message=fault)])
        done = await self._scheduler.redrive_dead(team=body.team, job_id=body.job_id, cursor=body.cursor)
        return json_response(asdict(done))

    @describes(
        Operation(
            summary="Cancel a run",
            tag="runs",
            parameters=(IDEMPOTENCY_KEY,),
            body=CancelBody,
            body_optional=True,
            example={"reason": "wrong arguments"},
            answers={
                200: Response(description="The run, which is or will be cancelled.", content=RunCancelledResponse)
            },
            errors=(409,),
        )
    )
    async def cancel(self, request: web.Request) -> web.Response:
        """200 and the run, which is or will be `cancelled`; `effective` says whether its attempt is known to be gone.
        A repeat answers the same, so an idempotency key adds nothing to it."""
        Query(request).done()
        run_id = identifier(request, "run_id", "run")
        idempotency_key(request)
        body = await read_json_or_empty(request, CancelBody)
        cancelled = await self._scheduler.cancel_run(run_id, reason=reason_of(body.reason))
        return json_response(render.run_cancelled(cancelled))


def _since_epoch(unix_ms: int | None) -> int | None:
    # No run was ever due before 1970, and the keys of runs know no negative times.
    return None if unix_ms is None else max(unix_ms, 0)


class CompleteBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/runs/{id}:complete."""

    fence_token: int
    outcome: CompletionOutcome
    detail: str | None = None
    output: str | None = None


class HeartbeatBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/runs/{id}:heartbeat."""

    fence_token: int
    progress: str | None = None


class CompletionRoutes:
    """Both may be repeated at will, since the token says which attempt is meant: an Idempotency-Key is taken, and adds
    nothing."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.post("/v1/runs/{run_id:[^/:]+}:complete", self.complete),
            web.post("/v1/runs/{run_id:[^/:]+}:heartbeat", self.heartbeat),
        ]

    @describes(
        Operation(
            summary="Complete an attempt",
            description="For targets that answered 202 with `Horae-Completion: async`. "
            "409: the attempt of that token is over.",
            tag="runs",
            parameters=(IDEMPOTENCY_KEY,),
            body=CompleteBody,
            example={"fence_token": 1, "outcome": "succeeded", "detail": "312 rows"},
            answers={200: Response(description="The run as it is then.", content=RunResponse)},
            errors=(409,),
        )
    )
    async def complete(self, request: web.Request) -> web.Response:
        """200 and the run as it is then; 409 when the attempt of that token is over."""
        Query(request).done()
        run_id = identifier(request, "run_id", "run")
        body = await read_json(request, CompleteBody)
        _check_attempt(body.fence_token)
        idempotency_key(request)
        output = None if body.output is None else body.output.encode("utf-8", "replace")
        completion = Completion(outcome=body.outcome, detail=on_one_line(body.detail), output=output)
        run = await self._scheduler.complete_run(run_id, token=body.fence_token, completion=completion)
        return json_response(render.run(run))

    @describes(
        Operation(
            summary="Say that an attempt is still under way",
            tag="runs",
            parameters=(IDEMPOTENCY_KEY,),
            body=HeartbeatBody,
            example={"fence_token": 1, "progress": "40 of 100 files"},
            answers={200: Response(description="Until when to be heard again.", content=HeartbeatResponse)},
            errors=(409,),
        )
    )
    async def heartbeat(self, request: web.Request) -> web.Response:
        """200 and until when to be heard again; 409 when the attempt is over: its target may stop."""
        Query(request).done()
        run_id = identifier(request, "run_id", "run")
        body = await read_json(request, HeartbeatBody)
        _check_attempt(body.fence_token)
        idempotency_key(request)
        beat = await self._scheduler.heartbeat_run(run_id, token=body.fence_token, progress=on_one_line(body.progress))
        return json_response(render.heartbeat(run_id, beat))


def _check_attempt(fence_token: int) -> None:
    """Whoever was handed a token for one attempt may speak of no other. Raises Forbidden."""
    caller = CALLER.get()
    if caller is not None and caller.fence_token not in (None, fence_token):
        raise Forbidden(f"The token that was shown is for the attempt of fence_token {caller.fence_token}.")
