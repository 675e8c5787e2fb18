"""Propose the requests of all workers that are connected to this member, in batches and within limits."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Literal, NamedTuple, Protocol

from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.tasks import Tasks
from raftlog.base.errors import LogError
from raftlog.base.interface import Lane, Log
from statemachine.model.fair_share import within_share
from statemachine.model.limits import WORKER_RENEWALS_MAX
from statemachine.protocol.codec import decode_reply, encode_command, encode_reply
from statemachine.protocol.commands import PlainReply, RenewWorkers, RenewWorkersReply, WorkerRenewal, WorkerRequest
from statemachine.reader import StateReader

RENEW_BATCH_S = 0.1
"""Time for which renewals are collected into one command."""
COMMAND_BATCH_S = 0.05
"""Time for which other commands are collected, because each log entry costs a commit on every member."""
PENDING_EVERY_S = 0.4
"""Interval at which workers are told that a request is slow but under way."""

Kind = Literal["report", "session"]
IN_FLIGHT_MAX: dict[Kind, int] = {"report": 8_192, "session": 128}
"""Commands of all workers, shared between tokens. A further one fails, and its worker sends it again."""


class Requester(Protocol):
    """A worker's connection."""

    node: str
    token_id: str

    def respond(self, request_id: int, reply: bytes | None) -> None:
        """Send the encoded reply, or None if the outcome is unknown."""
        ...

    def report_pending(self) -> None: ...


class _Command(NamedTuple):
    requester: Requester
    request_id: int
    kind: Kind
    data: bytes


class _Renewal(NamedTuple):
    requester: Requester
    request_id: int
    renewal: WorkerRenewal


class Requests:
    """The proposer for workers. The state machine authorizes each request (statemachine/cluster/worker_sessions.py).

    Only renewals use the urgent lane, so that workers cannot delay the members' own. `has_lease` returns whether those
    are being committed.
    """

    def __init__(
        self, *, config: NodeConfig, log: Log, reader: StateReader, clock: Clock, has_lease: Callable[[], bool]
    ) -> None:
        self._config = config
        self._log = log
        self._reader = reader
        self._clock = clock
        self._has_lease = has_lease
        self._renewals: list[_Renewal] = []
        self._commands: dict[str, list[_Command]] = {}
        """Waiting commands by token ID. Tokens take turns in the Raft log."""
        self._in_flight: dict[Kind, Counter[str]] = {kind: Counter() for kind in IN_FLIGHT_MAX}
        self._totals: Counter[Kind] = Counter()
        self._tasks = Tasks()

    def renew(self, requester: Requester, request_id: int, renewal: WorkerRenewal) -> None:
        if not self._renewals:
            self._tasks.spawn(self._batch_renewals())
        self._renewals.append(_Renewal(requester, request_id, renewal))

    def propose(self, requester: Requester, request_id: int, kind: Kind, command: bytes) -> None:
        token_id, counts = requester.token_id, self._in_flight[kind]
        if not within_share(held=counts[token_id], used=self._totals[kind], capacity=IN_FLIGHT_MAX[kind]):
            requester.respond(request_id, None)
            if self._has_lease():
                requester.report_pending()
            return
        counts[token_id] += 1
        self._totals[kind] += 1
        if not self._commands:
            self._tasks.spawn(self._batch_commands())
        self._commands.setdefault(token_id, []).append(_Command(requester, request_id, kind, command))

    def stop(self) -> None:
        self._tasks.cancel()

    async def _batch_renewals(self) -> None:
        await asyncio.sleep(RENEW_BATCH_S)
        waiting, self._renewals = self._renewals, []
        for start in range(0, len(waiting), WORKER_RENEWALS_MAX):
            self._tasks.spawn(self._renew(waiting[start : start + WORKER_RENEWALS_MAX]))

    async def _renew(self, batch: Sequence[_Renewal]) -> None:
        renewals = tuple(item.renewal for item in batch)
        command = encode_command(RenewWorkers(now_ms=self._clock.wall_ms(), http=self._config.http, renewals=renewals))
        [result] = await self._commit([command], Lane.URGENT, "", batch)
        reply = None if isinstance(result, LogError) else decode_reply(result)
        codes = reply.codes if isinstance(reply, RenewWorkersReply) else ()
        replies = {code: encode_reply(PlainReply(code=code)) for code in set(codes)}
        for index, item in enumerate(batch):
            item.requester.respond(item.request_id, replies[codes[index]] if codes else None)

    async def _commit(
        self, commands: Sequence[bytes], lane: Lane, flow: str, batch: Sequence[_Renewal | _Command]
    ) -> Sequence[bytes | LogError]:
        """Propose commands. While this member is only slow, keep the batch's workers from adding load by moving."""
        timeout_s, index = self._config.propose_timeout_s, self._applied_index()
        proposal = self._tasks.spawn(self._log.propose_many(commands, lane=lane, flow=flow, timeout_s=timeout_s))
        while not (await asyncio.wait([proposal], timeout=PENDING_EVERY_S))[0]:
            previous, index = index, self._applied_index()
            if index > previous and self._has_lease():
                for requester in dict.fromkeys(item.requester for item in batch):
                    requester.report_pending()
        results: Sequence[bytes | LogError] = proposal.result()
        return results

    def _applied_index(self) -> int:
        with self._reader.read_view() as view:
            return view.applied_index()

    async def _batch_commands(self) -> None:
        await asyncio.sleep(COMMAND_BATCH_S)
        waiting, self._commands = self._commands, {}
        for token_id, batch in waiting.items():
            self._tasks.spawn(self._propose(token_id, batch))

    async def _propose(self, token_id: str, batch: Sequence[_Command]) -> None:
        now_ms, http = self._clock.wall_ms(), self._config.http
        commands = [
            encode_command(
                WorkerRequest(now_ms=now_ms, node=item.requester.node, token_id=token_id, http=http, command=item.data)
            )
            for item in batch
        ]
        results = await self._commit(commands, Lane.WORK, token_id, batch)
        for item, result in zip(batch, results, strict=True):
            counts = self._in_flight[item.kind]
            counts[token_id] -= 1
            self._totals[item.kind] -= 1
            if not counts[token_id]:
                del counts[token_id]
            item.requester.respond(item.request_id, None if isinstance(result, LogError) else result)
