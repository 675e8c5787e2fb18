"""The backup of a cluster, streamed."""

from __future__ import annotations

import contextlib

from aiohttp import web

from httpapi.web.query import Query
from httpapi.web.respond import write_piece
from httpapi.wire.operations import BINARY, Answer, Operation, describes
from node.interface import Scheduler


class BackupRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [web.get("/v1/cluster/snapshot", self.snapshot)]

    @describes(
        Operation(
            summary="Take a backup of the cluster",
            description="All jobs, runs, teams and calendars as of one moment: whatever was acknowledged before is in "
            "it, secrets, too. `horae cluster restore` makes the data directories of a new cluster of it. What runs "
            "put out is not in it.",
            tag="cluster",
            answers={200: Answer(description="The backup, with a check at its end.", media=(BINARY,))},
        )
    )
    async def snapshot(self, request: web.Request) -> web.StreamResponse:
        """A stream. Its first part is there before the answer begins: what cannot be done at all is a proper error."""
        Query(request).done()
        parts = self._scheduler.backup()
        async with contextlib.aclosing(parts):
            first = await anext(parts)
            response = web.StreamResponse(headers={"Content-Type": BINARY})
            await response.prepare(request)
            try:
                await write_piece(request, response, first)
                async for part in parts:
                    await write_piece(request, response, part)
            except (ConnectionError, TimeoutError):
                if request.transport is not None:
                    request.transport.abort()
        return response
