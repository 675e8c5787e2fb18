"""What targets report: the end of an attempt that they complete themselves, and until then that they are at it."""

from __future__ import annotations

import msgspec
from aiohttp import web

from httpapi.web.parameters import IDEMPOTENCY_KEY
from httpapi.web.parsing import idempotency_key, identifier, on_one_line, read_json
from httpapi.web.query import Query
from httpapi.web.respond import json_response
from httpapi.wire import render
from httpapi.wire.operations import Answer, Operation, describes
from httpapi.wire.problem import Forbidden
from httpapi.wire.responses import HeartbeatAnswer, RunAnswer
from node.interface import CALLER, Completion, CompletionOutcome, Scheduler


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
            answers={200: Answer(description="The run as it is then.", content=RunAnswer)},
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
            answers={200: Answer(description="Until when to be heard again.", content=HeartbeatAnswer)},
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
