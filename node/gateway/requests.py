"""Propose the requests of all workers that are connected to this member, in batches and within limits."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple, Protocol

from node.base.context import NodeContext, NodePart
from node.base.tasks import Tasks
from node.base.worker_protocol import PROPOSE_WAIT_S
from node.session.heartbeats import Heartbeats
from node.session.quorum_probe import QuorumProbe
from raftlog.base.errors import LogError, OutcomeUnknown
from raftlog.base.interface import Lane, Lease
from statemachine.model.clock import is_clock_skewed
from statemachine.model.fair_share import within_share
from statemachine.model.limits import WORKER_RENEWALS_MAX
from statemachine.model.records import DISCONNECTED, Token
from statemachine.model.targets import target_types_at
from statemachine.model.workers import WorkerSession
from statemachine.protocol.codec import decode_reply, encode_command, encode_reply
from statemachine.protocol.commands import PlainReply, RenewWorkers, RenewWorkersReply, WorkerRenewal, WorkerRequest
from statemachine.queries.read_view import ReadView

RENEW_BATCH_S = 0.1
"""Time for which renewals are collected into one heartbeat or command."""
COMMAND_BATCH_S = 0.05
"""Time for which other commands are collected, because each log entry costs a commit on every member."""
PENDING_EVERY_S = 0.4
"""Interval at which workers are told that a request is slow but under way."""

Kind = Literal["report", "session"]
IN_FLIGHT_MAX: dict[Kind, int] = {"report": 8_192, "session": 128}
"""Commands of all workers, shared between tenants. A further one fails, and its worker sends it again."""
_RENEWED = encode_reply(PlainReply())


class Requester(Protocol):
    """A worker's connection."""

    node: str
    token: Token

    def respond(self, request_id: int, reply: bytes | None) -> None:
        """Send the encoded reply, or None if the outcome is unknown."""
        ...

    def report_pending(self) -> None: ...


class _Command(NamedTuple):
    requester: Requester
    request_id: int
    kind: Kind
    data: bytes
    is_timed: bool
    """Whether the worker looks for another member if the response is slow."""


@dataclass(eq=False, slots=True)
class _Renewal:
    requester: Requester
    request_id: int
    renewal: WorkerRenewal
    is_answered: bool = False

    @property
    def is_timed(self) -> bool:
        return not self.is_answered

    def respond(self, reply: bytes | None) -> None:
        """Send the first response, from the heartbeat or from the log."""
        if not self.is_answered:
            self.is_answered = True
            self.requester.respond(self.request_id, reply)


class Requests(NodePart):
    """The proposer for workers. The state machine authorizes each request (statemachine/cluster/worker_sessions.py).

    Only renewals use the urgent lane, so that workers cannot delay the members' own. `has_lease` returns whether those
    are being acknowledged.
    """

    def __init__(
        self, context: NodeContext, *, heartbeats: Heartbeats, probe: QuorumProbe, has_lease: Callable[[], bool]
    ) -> None:
        super().__init__(context)
        self._heartbeats = heartbeats
        self._probe = probe
        self._has_lease = has_lease
        self._renewals: list[_Renewal] = []
        self._commands: dict[tuple[str, bool], list[_Command]] = {}
        """Waiting commands by tenant, and by whether an attempt waits for them. Each list has turns in the Raft log."""
        self._in_flight: dict[Kind, Counter[str]] = {kind: Counter() for kind in IN_FLIGHT_MAX}
        self._totals: Counter[Kind] = Counter()
        self._tasks = Tasks()

    def renew(self, requester: Requester, request_id: int, renewal: WorkerRenewal) -> None:
        if not self._renewals:
            self._tasks.spawn(self._batch_renewals())
        self._renewals.append(_Renewal(requester, request_id, renewal))

    def propose(self, requester: Requester, request_id: int, kind: Kind, command: bytes, *, is_timed: bool) -> None:
        tenant, counts = _tenant_of(requester.token), self._in_flight[kind]
        if not within_share(held=counts[tenant], used=self._totals[kind], capacity=IN_FLIGHT_MAX[kind]):
            requester.respond(request_id, None)
            if self._has_lease():
                requester.report_pending()
            return
        counts[tenant] += 1
        self._totals[kind] += 1
        if not self._commands:
            self._tasks.spawn(self._batch_commands())
        waiting = self._commands.setdefault((tenant, is_timed and kind == "report"), [])
        waiting.append(_Command(requester, request_id, kind, command, is_timed))

    def stop(self) -> None:
        self._tasks.cancel()

    async def _batch_renewals(self) -> None:
        await asyncio.sleep(RENEW_BATCH_S)
        waiting, self._renewals = self._renewals, []
        for start in range(0, len(waiting), WORKER_RENEWALS_MAX):
            self._tasks.spawn(self._renew(waiting[start : start + WORKER_RENEWALS_MAX]))

    async def _renew(self, batch: Sequence[_Renewal]) -> None:
        """Send a heartbeat for the workers, and log the renewals that change the state or that it does not renew."""
        with self._reader.read_view() as view:
            applied_index, sessions = view.applied_index(), self._own_sessions(batch, view)
            unchanged = self._unchanged(sessions, view)
        self._tasks.spawn(self._log_renewals([item for item in batch if item not in unchanged]))
        leases = [Lease(item.renewal.node, item.renewal.incarnation, item.renewal.renewal) for item in sessions]
        renewed = await self._heartbeats.send(leases, applied_index) if leases else ()
        for (item, session), is_renewed in zip(sessions.items(), renewed, strict=True):
            if is_renewed and item.renewal.draining == session.draining:  # A drain must take effect first.
                item.respond(_RENEWED)
        await self._log_renewals([item for item in batch if item in unchanged and not item.is_answered])

    def _own_sessions(self, batch: Sequence[_Renewal], view: ReadView) -> dict[_Renewal, WorkerSession]:
        """Return the sessions that their workers are authorized to renew by heartbeat. The voters do not check that."""
        now_ms, version = self._clock.wall_ms(), view.cluster_version()
        tokens = map(view.token, {item.renewal.token_id for item in batch})
        valid = {token.token_id for token in tokens if token is not None and token.admits_workers(now_ms)}
        return {
            item: session
            for item in batch
            if isinstance(session := view.session(item.renewal.node), WorkerSession)
            and (session.token_id, session.incarnation) == (item.renewal.token_id, item.renewal.incarnation)
            and session.token_id in valid
            and session.live
            and session.version_max >= version
        }

    def _unchanged(self, sessions: Mapping[_Renewal, WorkerSession], view: ReadView) -> set[_Renewal]:
        """Return the renewals that would change nothing if they were logged."""
        now_ms, renewals = self._clock.wall_ms(), view.renewals()
        kinds = len(target_types_at(view.cluster_version()))
        return {
            item
            for item, session in sessions.items()
            if session.accepts_heartbeats
            and (session.draining, session.running, session.down)
            == (item.renewal.draining, item.renewal.running, item.renewal.down)
            and (session.http, session.kinds_known) == (self._config.http, kinds)
            and (session.off_at_ms is not None) == is_clock_skewed(item.renewal.wall_ms, now_ms)
            and not (session.teams and any(view.claims_of(session.node, DISCONNECTED)))
            and not renewals.has_node_runs(session.node)
        }

    async def _log_renewals(self, batch: Sequence[_Renewal]) -> None:
        if not batch:
            return
        renewals = tuple(item.renewal for item in batch)
        command = encode_command(RenewWorkers(now_ms=self._clock.wall_ms(), http=self._config.http, renewals=renewals))
        [result] = await self._commit([command], Lane.URGENT, "", batch)
        reply = None if isinstance(result, LogError) else decode_reply(result)
        codes = reply.codes if isinstance(reply, RenewWorkersReply) else ()
        replies = {code: encode_reply(PlainReply(code=code)) for code in set(codes)}
        for index, item in enumerate(batch):
            item.respond(replies[codes[index]] if codes else None)

    async def _commit(
        self, commands: Sequence[bytes], lane: Lane, flow: str, batch: Sequence[_Renewal | _Command]
    ) -> Sequence[bytes | LogError]:
        """Propose commands. While this member is only slow, keep the workers from adding load by moving or resending.

        If commands timed out in a long queue, the log would fill with repeats whose replies all come too late.
        """
        try:
            await self._probe.require_quorum()
        except LogError as error:
            return [error] * len(commands)
        patience_s, advanced_s = self._config.propose_timeout_s, self._clock.monotonic()
        index = self._applied_index()
        timeout_s = patience_s if lane is Lane.URGENT else PROPOSE_WAIT_S  # An old renewal is of no use.
        proposal = self._tasks.spawn(self._log.propose_many(commands, lane=lane, flow=flow, timeout_s=timeout_s))
        while not (await asyncio.wait([proposal], timeout=PENDING_EVERY_S))[0]:
            previous, index = index, self._applied_index()
            if index > previous:
                advanced_s = self._clock.monotonic()
            elif self._clock.monotonic() - advanced_s >= patience_s + self._log.status.extra_delay_s:
                proposal.cancel()
                return [OutcomeUnknown("the log is not advancing")] * len(commands)
            if index > previous and self._has_lease():
                for requester in dict.fromkeys(item.requester for item in batch if item.is_timed):
                    requester.report_pending()
        results: Sequence[bytes | LogError] = proposal.result()
        return results

    def _applied_index(self) -> int:
        with self._reader.read_view() as view:
            return view.applied_index()

    async def _batch_commands(self) -> None:
        await asyncio.sleep(COMMAND_BATCH_S)
        waiting, self._commands = self._commands, {}
        for (tenant, are_starts), batch in waiting.items():
            self._tasks.spawn(self._propose(tenant, f"{tenant}/starts" if are_starts else tenant, batch))

    async def _propose(self, tenant: str, flow: str, batch: Sequence[_Command]) -> None:
        now_ms, http = self._clock.wall_ms(), self._config.http
        commands = [
            encode_command(
                WorkerRequest(now_ms=now_ms, node=worker.node, token_id=worker.token.token_id, http=http, command=data)
            )
            for worker, _, _, data, _ in batch
        ]
        results = await self._commit(commands, Lane.RELAYED, flow, batch)
        for item, result in zip(batch, results, strict=True):
            counts = self._in_flight[item.kind]
            counts[tenant] -= 1
            self._totals[item.kind] -= 1
            if not counts[tenant]:
                del counts[tenant]
            item.requester.respond(item.request_id, None if isinstance(result, LogError) else result)


def _tenant_of(token: Token) -> str:
    """Return the name of the share that a token's workers use. A team has one, because it can create many tokens."""
    return token.token_id if token.team is None else f"workers of {token.team}"
