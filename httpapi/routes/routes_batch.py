"""Many jobs in one request."""

from __future__ import annotations

import contextlib

from aiohttp import web

from httpapi.middleware.time_slices import TimeSlices
from httpapi.web.batch import BATCH_BYTES_MAX, Batch, encoded, lines_of
from httpapi.web.parameters import IDEMPOTENCY_KEY
from httpapi.web.parsing import IDEMPOTENCY_KEY_LENGTH_MAX, has_undecoded_body, idempotency_key
from httpapi.web.query import Query
from httpapi.web.respond import write_piece
from httpapi.wire import examples
from httpapi.wire.operations import NDJSON, Answer, Operation, describes
from httpapi.wire.problem import UnsupportedMediaType
from node.interface import FieldError, Invalid, JobDraft, Scheduler, SharedLimit, TooLarge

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
            body=JobDraft,
            body_media=NDJSON,
            answers={200: Answer(description="A verdict a line.", media=(NDJSON,))},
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
