"""Propose the requests of all workers that are connected to this member, within limits."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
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
REPORTS_IN_FLIGHT_MAX = 4_096
"""Reports of all workers, shared between tokens. A further report fails, and its worker sends it again."""
SESSION_COMMANDS_MAX = 16
"""Commands that open or end a session, in flight in the urgent lane. Few enough not to delay renewals."""

Respond = Callable[[bytes | None], None]
"""A callback that receives the encoded reply, or None if the outcome is unknown."""


class Requests:
    """The proposer for workers. The state machine authorizes each request (statemachine/cluster/workers.py)."""

    def __init__(self, *, config: NodeConfig, log: Log, clock: Clock) -> None:
        self._config = config
        self._log = log
        self._clock = clock
        self._renewals: list[tuple[WorkerRenewal, Respond]] = []
        self._reports: Counter[str] = Counter()
        """Reports in flight by token ID."""
        self._session_commands = asyncio.Semaphore(SESSION_COMMANDS_MAX)
        self._tasks: set[asyncio.Task[None]] = set()

    def renew(self, renewal: WorkerRenewal, respond: Respond) -> None:
        if not self._renewals:
            self._spawn(self._renew_batch())
        self._renewals.append((renewal, respond))

    def change_session(self, node: str, token_id: str, command: bytes, respond: Respond) -> None:
        self._spawn(self._change_session(node, token_id, command, respond))

    def report(self, node: str, token_id: str, command: bytes, respond: Respond) -> None:
        if within_share(held=self._reports[token_id], used=self._reports.total(), capacity=REPORTS_IN_FLIGHT_MAX):
            self._reports[token_id] += 1
            self._spawn(self._report(node, token_id, command, respond))
        else:
            respond(None)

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
        data = await self._propose(encode_command(command), Lane.URGENT, "")
        reply = None if data is None else decode_reply(data)
        codes = reply.codes if isinstance(reply, RenewWorkersReply) else ()
        for index, (_, respond) in enumerate(batch):
            respond(encode_reply(PlainReply(code=codes[index])) if codes else None)

    async def _change_session(self, node: str, token_id: str, command: bytes, respond: Respond) -> None:
        async with self._session_commands:
            respond(await self._propose(self._wrap(node, token_id, command), Lane.URGENT, token_id))

    async def _report(self, node: str, token_id: str, command: bytes, respond: Respond) -> None:
        try:
            respond(await self._propose(self._wrap(node, token_id, command), Lane.WORK, token_id))
        finally:
            self._reports[token_id] -= 1
            if not self._reports[token_id]:
                del self._reports[token_id]

    def _wrap(self, node: str, token_id: str, command: bytes) -> bytes:
        now_ms, http = self._clock.wall_ms(), self._config.http
        return encode_command(WorkerRequest(now_ms=now_ms, node=node, token_id=token_id, http=http, command=command))

    async def _propose(self, command: bytes, lane: Lane, flow: str) -> bytes | None:
        try:
            return await self._log.propose(command, lane=lane, flow=flow, timeout_s=self._config.propose_timeout_s)
        except LogError:
            return None

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
