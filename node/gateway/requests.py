"""Propose the requests of all workers that are connected to this member, within limits."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from node.base.clock import Clock
from node.base.config import NodeConfig
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, Log
from statemachine.model.limits import WORKER_RENEWALS_MAX
from statemachine.model.shared_limits import within_share
from statemachine.protocol.codec import decode_reply, encode_command, encode_reply
from statemachine.protocol.commands import (
    PlainReply,
    RenewWorkers,
    RenewWorkersReply,
    WorkerRenewal,
    WorkerRequest,
)

RENEW_BATCH_S = 0.1
"""Time for which renewals are collected into one command."""
IN_FLIGHT_MAX = {Lane.URGENT: 128, Lane.WORK: 8_192}
"""Commands of all workers by lane, shared between tokens. A further one fails, and its worker sends it again. The
urgent ones open or end a session, and are few enough not to delay renewals.
"""

Respond = Callable[[bytes | None], None]
"""A callback that receives the encoded reply, or None if the outcome is unknown."""


class Requests:
    """The proposer for workers. The state machine authorizes each request (statemachine/cluster/workers.py)."""

    def __init__(self, *, config: NodeConfig, log: Log, clock: Clock) -> None:
        self._config = config
        self._log = log
        self._clock = clock
        self._renewals: list[tuple[WorkerRenewal, Respond]] = []
        self._in_flight: dict[Lane, Counter[str]] = {lane: Counter() for lane in IN_FLIGHT_MAX}
        """Commands in flight by lane and token ID."""
        self._tasks: set[asyncio.Task[None]] = set()

    def renew(self, renewal: WorkerRenewal, respond: Respond) -> None:
        if not self._renewals:
            self._spawn(self._renew_batch())
        self._renewals.append((renewal, respond))

    def propose(self, node: str, token_id: str, lane: Lane, batch: Sequence[tuple[bytes, Respond]]) -> None:
        """Propose a worker's encoded commands."""
        counts, admitted = self._in_flight[lane], []
        used = counts.total()
        for command, respond in batch:
            if within_share(held=counts[token_id], used=used + len(admitted), capacity=IN_FLIGHT_MAX[lane]):
                counts[token_id] += 1
                admitted.append((command, respond))
            else:
                respond(None)
        if admitted:
            self._spawn(self._propose(node, token_id, lane, admitted))

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def _renew_batch(self) -> None:
        await asyncio.sleep(RENEW_BATCH_S)
        waiting, self._renewals = self._renewals, []
        for start in range(0, len(waiting), WORKER_RENEWALS_MAX):
            self._spawn(self._renew(waiting[start : start + WORKER_RENEWALS_MAX]))

    async def _renew(self, batch: Sequence[tuple[WorkerRenewal, Respond]]) -> None:
        renewals = tuple(renewal for renewal, _ in batch)
        command = RenewWorkers(now_ms=self._clock.wall_ms(), http=self._config.http, renewals=renewals)
        reply = None
        with suppress(LogError):
            data, timeout_s = encode_command(command), self._config.propose_timeout_s
            reply = decode_reply(await self._log.propose(data, lane=Lane.URGENT, timeout_s=timeout_s))
        codes = reply.codes if isinstance(reply, RenewWorkersReply) else ()
        for index, (_, respond) in enumerate(batch):
            respond(encode_reply(PlainReply(code=codes[index])) if codes else None)

    async def _propose(self, node: str, token_id: str, lane: Lane, batch: Sequence[tuple[bytes, Respond]]) -> None:
        wrap = partial(
            WorkerRequest, now_ms=self._clock.wall_ms(), node=node, token_id=token_id, http=self._config.http
        )
        commands = [encode_command(wrap(command=command)) for command, _ in batch]
        try:
            results = await self._log.propose_many(
                commands, lane=lane, flow=token_id, timeout_s=self._config.propose_timeout_s
            )
        finally:
            self._in_flight[lane] -= Counter({token_id: len(batch)})
        for (_, respond), result in zip(batch, results, strict=True):
            respond(None if isinstance(result, LogError) else result)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
