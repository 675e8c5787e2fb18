"""The leader's coordinator: expires the sessions of dead nodes and keeps every bucket assigned.

Every command is a compare-and-set, so two nodes that both believe they are the leader do no harm.

A session expires when this node has seen neither a heartbeat nor a logged renewal for a TTL. That is only meaningful
while this node is watching, so a new or stalled leader first grants every session a full TTL. Other members may have
acknowledged a heartbeat that this node missed, so a majority must confirm the expiry (`Action.silent_s`).

A member without a Raft connection has probably crashed. Its session expires after the shorter member lease, counted
from when this node first saw its last renewal, even as a follower. The missing connection is only a hint: the member
stops its attempts by then either way.

A member whose Raft process responds is alive, and its node process may only be busy. It gets more time while the log is
slow (`patience_s`), because it would take that long to undo a suspicion.

The started attempts of an expired session stay with its node until this node has not seen a renewal for their lease.
A stall does not restart that time, because the holder kills them by its own clock either way.

Stateless workers are checked by the same rules, a slice of them in each step (`_WorkerSweep`).
"""

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice

from node.base.config import ClusterSettings
from statemachine.model.clock import is_clock_skewed
from statemachine.model.limits import WORKER_RENEWALS_MAX
from statemachine.model.records import DISCONNECTED, BucketOwner, Session
from statemachine.model.workers import WorkerSession, team_of
from statemachine.protocol.commands import (
    REAP_SLICE_MAX,
    AssignBuckets,
    BucketMove,
    ExpireLeases,
    ExpireSession,
    ForgetWorkers,
    SuspectSession,
)
from statemachine.queries.read_view import ReadView

ActionKey = tuple[str, str, int]
"""Identity of a proposal: (action, node, incarnation). At most one proposal per key is in flight."""
ACTION_RETRY_S = 2.0
"""Time after which an urgent action without a result is proposed again. Repeats of others would add to a backlog."""
BALANCE_CHECK_EVERY_S = 10.0
"""Interval for rechecking balanced buckets, in case a move event was lost. Reading all buckets on every step would be
most of an idle leader's CPU time.
"""
LEASE_CHECK_EVERY_S = 2.0
"""Longest interval between reads of a disconnected node's claims."""

REVOKED_CLAIMS_MAX = 250
"""Budget in claims that keeps applies short in a mass failure. Silent workers and ended sessions have one each."""
COUNTED_CLAIMS_MAX = REVOKED_CLAIMS_MAX // 4
"""The most claims of one node that count against a budget, so that a large node leaves room for the others."""
ACTION_CLAIMS = 2
"""The cost of an action itself, in claims. It allows 125 actions in flight."""
FORGET_AFTER_S = 600.0
"""Time after which a worker that is gone is forgotten. No command about its sessions can still be in flight."""
FORGET_OBSERVED_S = 60.0
"""The part of that time that the leader must have measured itself, in case the cluster clock has jumped."""

LeaderCommand = ForgetWorkers | ExpireSession | ExpireLeases | SuspectSession | AssignBuckets
SWEEP_STEPS = 4
"""Steps over which the leader reads all workers: a second, so it reads a worker about as often as that renews."""
SLICE_MIN = 128
"""A cluster with up to this many workers is read in every step."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Action:
    """A command to propose. Call `Coordinator.on_result` afterwards."""

    key: ActionKey
    command: LeaderCommand
    is_urgent: bool = True
    """False if it concerns a worker. When thousands fail at once, the renewals of the others must go first."""
    silent_s: float | None = None
    """For an expiry, the lease that has run out. A majority must confirm that before the command is proposed."""
    cost: int = 0
    """The action's part of REVOKED_CLAIMS_MAX."""


@dataclass(slots=True)
class _LastRenewal:
    renewal: tuple[int, int, int]
    """(opening time, incarnation, renewal number). The incarnations of a forgotten worker start again at 1."""
    seen_s: float


class _WorkerSweep:
    """A cursor that goes round all workers, because there may be too many to read in one step.

    `on_gone` is called for each worker that has been deleted.
    """

    def __init__(self, on_gone: Callable[[str], None]) -> None:
        self._on_gone = on_gone
        self._after = ""
        self._last_round: set[str] = set()
        self._this_round: set[str] = set()

    def next_slice(self, view: ReadView) -> Iterator[WorkerSession]:
        """Yield the next workers. If the caller stops early, the next slice continues after the last one yielded."""
        limit = max(SLICE_MIN, math.ceil(view.worker_totals().known / SWEEP_STEPS))
        workers = view.workers(self._after)
        for worker in islice(workers, limit):
            self._after = worker.node
            self._this_round.add(worker.node)
            yield worker
        if next(workers, None) is None:
            for node in self._last_round - self._this_round:
                self._on_gone(node)
            self._after, self._last_round, self._this_round = "", self._this_round, set()


class Coordinator:
    """Failure detector and bucket balancer. Call `step` while this node is the leader and `step_down` otherwise."""

    def __init__(self, settings: ClusterSettings) -> None:
        self._settings = settings
        self._last_renewals: dict[str, _LastRenewal] = {}
        self._first_seen: dict[str, _LastRenewal] = {}
        """Like `_last_renewals`, but including ended sessions and what this node saw as a follower, and never reset."""
        self._unreachable: set[str] = set()
        """The members that have no Raft connection to this node, and whose build observes the member lease."""
        self._patience_s: Mapping[str, float] = {}
        self._scales: dict[str, int] = {}
        """The timeout scale of each live session of a node with a replica."""
        self._lease_check_s: dict[str, float] = {}
        """Time at which each disconnected node's claims are read next."""
        self._skewed_since_s: dict[str, float] = {}
        """Time at which this leader first saw each node's clock skewed."""
        self._last_step_s: float | None = None
        self._proposed: dict[ActionKey, tuple[float, int]] = {}
        """The time and cost of each action in flight."""
        self._balanced_among: Sequence[str] | None = None
        """The nodes among which the buckets were last found balanced, or None if buckets have moved since."""
        self._balanced_until_s = 0.0
        self._sweep = _WorkerSweep(self._forget)

    def step_down(self) -> None:
        """Discard all observations, which would be stale when this node becomes the leader again."""
        self._last_renewals.clear()
        self._skewed_since_s.clear()
        self._proposed.clear()
        self.buckets_moved()
        self._last_step_s = None

    def observe(self, now_s: float, session: Session) -> None:
        """Record a session's latest renewal, in any role. Read the session before the clock."""
        _observe_renewals(self._first_seen, now_s, (session,))

    def hear(self, now_s: float, node: str) -> bool:
        """Record a heartbeat, in any role. Return False if no session of the node has been observed yet."""
        for by_node in (self._last_renewals, self._first_seen):
            if (seen := by_node.get(node)) is not None:
                seen.seen_s = now_s
        return node in self._first_seen

    def on_progress(self, action: Action) -> None:
        """Record that an action is being repeated until it completes. Retries beside that would flood the log."""
        self._proposed[action.key] = math.inf, action.cost

    def on_result(self, action: Action) -> None:
        """Record that an action completed or failed, so that it may be proposed again."""
        self._proposed.pop(action.key, None)

    def step(
        self,
        now_s: float,
        now_ms: int,
        view: ReadView,
        disconnected: Collection[str] = (),
        lagging: Collection[str] = (),
        patience_s: Mapping[str, float] = frozendict(),
    ) -> list[Action]:
        """Return the actions to propose. `now_s` is CLOCK_BOOTTIME; `now_ms` is the wall clock, for timestamps.

        `disconnected` are the members that have no Raft connection to this node. Those in `lagging` get buckets only
        if no other member can take them. `patience_s` is the part of each member's silence that does not count.
        """
        if self._last_step_s is None or now_s - self._last_step_s > self._settings.grant_after_stall_s:
            self._last_renewals.clear()
        self._last_step_s, self._patience_s = now_s, patience_s
        sessions = view.sessions()
        live = [session for session in sessions if session.live]
        _observe_renewals(self._last_renewals, now_s, live)
        _observe_renewals(self._first_seen, now_s, sessions)
        self._unreachable = {session.node for session in live if session.node in disconnected}
        self._scales = {session.node: view.timeout_scale(session.node) for session in live}
        self._compare_clocks(now_s, live, view)
        actions = self._expire_dead(now_s, now_ms, live)
        actions += self._suspect_silent(now_s, now_ms, live)
        actions += self._expire_ended(now_ms, {session.node for session in sessions}, view)
        actions += self._check_workers(now_s, now_ms, view)
        for session in sessions:
            if not session.live and now_s >= self._lease_check_s.get(session.node, now_s):
                actions += self._expire_leases(now_s, now_ms, session, view)
        actions += self._assign(now_s, now_ms, live, lagging, view)
        return [action for action in actions if self._may_propose(action, now_s)]

    def _check_workers(self, now_s: float, now_ms: int, view: ReadView) -> list[Action]:
        """Check the next workers. The step ends early once its actions, and those in flight, are enough work.

        A team that has used as much of that budget as remains is passed over, so that it cannot hold up the sweep.
        """
        actions: list[Action] = []
        gone: list[WorkerSession] = []
        used = Counter[str]()
        for (_, node, _), (_, cost) in self._proposed.items():
            used[team_of(node)] += cost
        budget = REVOKED_CLAIMS_MAX - used.total()
        for worker in self._sweep.next_slice(view):
            _observe_renewals(self._first_seen, now_s, [worker])
            if worker.live:
                _observe_renewals(self._last_renewals, now_s, [worker])
            if (team := team_of(worker.node)) and used[team] >= budget > 0:
                continue
            found = []
            if worker.live:
                silent_s, ttl_s = self.silent_s(now_s, worker.node), self._settings.session_ttl_s
                if silent_s >= ttl_s / 2:
                    ttl_s *= view.timeout_scale(worker.node)
                if silent_s >= ttl_s and worker.suspect:
                    found = [_expire(now_ms, worker.node, worker.incarnation, worker.renewal, ttl_s)]
                # Later than a member: a worker may be moving to another member, and it has no buckets to give up.
                elif silent_s >= ttl_s / 2 and not worker.suspect:
                    found = [_suspect(now_ms, worker)]
            elif worker.teams:
                if now_s >= self._lease_check_s.get(worker.node, now_s):
                    found = self._expire_leases(now_s, now_ms, worker, view)
            elif self._is_gone(now_s, worker, view):
                gone.append(worker)
            for action in found:
                if action.key not in self._proposed and budget > 0:
                    cost = _cost(0 if isinstance(action.command, SuspectSession) else worker.claims)
                    actions.append(replace(action, cost=cost))
                    budget -= cost
                    used[team] += cost
            if budget <= 0:
                break
        if gone:
            sessions = tuple((session.node, session.incarnation) for session in gone[:WORKER_RENEWALS_MAX])
            actions.append(Action(key=("forget", "", 0), command=ForgetWorkers(now_ms=now_ms, sessions=sessions)))
        return [replace(action, is_urgent=False) for action in actions]

    def _is_gone(self, now_s: float, session: WorkerSession, view: ReadView) -> bool:
        silent_s = now_s - self._first_seen[session.node].seen_s
        if silent_s >= FORGET_OBSERVED_S:  # Count the time under other leaders.
            silent_s = max(silent_s, ((view.clock_ms() or 0) - session.renewed_ms) / 1000)
        return not session.live and silent_s >= FORGET_AFTER_S and not any(view.claims_of(session.node, DISCONNECTED))

    def _forget(self, node: str) -> None:
        for by_node in (self._last_renewals, self._first_seen, self._lease_check_s):
            by_node.pop(node, None)

    def _compare_clocks(self, now_s: float, live: Sequence[Session], view: ReadView) -> None:
        if view.timekeeping() is None:
            skewed = [session.node for session in live if is_clock_skewed(session.wall_ms, view.clock_ms())]
        else:
            skewed = [session.node for session in live if session.off_at_ms is not None]
        self._skewed_since_s = {node: self._skewed_since_s.get(node, now_s) for node in skewed}

    def buckets_moved(self) -> None:
        """Recheck the bucket distribution at the next step."""
        self._balanced_among = None

    def silent_s(self, now_s: float, node: str) -> float:
        """Return the seconds for which this leader has seen no renewal from the node, less its patience."""
        seen = (self._first_seen if node in self._unreachable else self._last_renewals).get(node)
        return 0.0 if seen is None else now_s - seen.seen_s - self._patience_s.get(node, 0.0)

    def _expire_dead(self, now_s: float, now_ms: int, live: Sequence[Session]) -> list[Action]:
        return [
            _expire(now_ms, session.node, session.incarnation, session.renewal, self._ttl_s(session.node))
            for session in live
            if self.silent_s(now_s, session.node) >= self._ttl_s(session.node)
        ]

    def _ttl_s(self, node: str) -> float:
        ttl_s = self._settings.member_lease_s if node in self._unreachable else self._settings.session_ttl_s
        return ttl_s * self._scales[node]

    def _suspect_after_s(self, node: str) -> float:
        return self._settings.suspect_after_s * self._scales[node]

    def _suspect_silent(self, now_s: float, now_ms: int, live: Sequence[Session]) -> list[Action]:
        return [
            _suspect(now_ms, session)
            for session in live
            if not session.suspect and self.silent_s(now_s, session.node) >= self._suspect_after_s(session.node)
        ]

    def _expire_ended(self, now_ms: int, members: Collection[str], view: ReadView) -> list[Action]:
        """Repeat the expiry of ended sessions that still hold claims, because each command requeues only some."""
        actions, budget, used = [], REVOKED_CLAIMS_MAX, Counter[str]()
        for node, incarnation in view.ended_sessions():
            team, is_member = team_of(node), node in members
            if not is_member and (used[team] if team else 0) >= budget:  # As in `_check_workers`.
                continue
            session = view.session(node)
            renewal = session.renewal if session is not None and session.incarnation == incarnation else 0
            actions.append(replace(_expire(now_ms, node, incarnation, renewal), is_urgent=is_member))
            cost = _cost(sum(1 for _ in islice(view.claims_of(node, incarnation), REVOKED_CLAIMS_MAX)))
            budget -= cost
            used[team] += cost
        return actions

    def _expire_leases(self, now_s: float, now_ms: int, session: Session, view: ReadView) -> list[Action]:
        """Revoke the claims of a node without a session whose attempt leases have run out."""
        node, seen_s = session.node, self._first_seen[session.node].seen_s
        runs = [run for run_id, _ in view.claims_of(node, DISCONNECTED) if (run := view.run(run_id))]
        leases = {run.run_id: run.attempt_lease for run in runs if run.attempt_lease and not run.is_remote}
        lengths_s = {run_id: lease.length_ms / 1000 for run_id, lease in leases.items()}
        ends_s = {run_id: seen_s + length_s for run_id, length_s in lengths_s.items()}
        self._lease_check_s[node] = min([now_s + LEASE_CHECK_EVERY_S, *ends_s.values()])
        expired = [run_id for run_id, end_s in ends_s.items() if end_s <= now_s]
        # A remote attempt need not be killed first, so each check looks for a node to take it over.
        run_ids = (*expired, *(run.run_id for run in runs if run.is_remote))[:REAP_SLICE_MAX]
        if not run_ids:
            return []
        command = ExpireLeases(
            now_ms=now_ms, node=node, incarnation=session.incarnation, renewal=session.renewal, run_ids=run_ids
        )
        silent_s = max((lengths_s[run_id] for run_id in run_ids if run_id in lengths_s), default=None)
        return [Action(key=("expire_leases", node, session.incarnation), command=command, silent_s=silent_s)]

    def _assign(
        self, now_s: float, now_ms: int, live: Sequence[Session], lagging: Collection[str], view: ReadView
    ) -> list[Action]:
        eligible = [session.node for session in live if session.takes_buckets and not session.draining]
        nodes = [node for node in eligible if self._is_healthy(now_s, node)]
        nodes = [node for node in nodes if node not in lagging] or nodes
        if nodes == self._balanced_among and now_s < self._balanced_until_s:
            return []
        moves = plan_moves(view.buckets(), nodes)
        if not moves:
            self._balanced_among, self._balanced_until_s = nodes, now_s + BALANCE_CHECK_EVERY_S
            return []
        return [Action(key=("assign", "", 0), command=AssignBuckets(now_ms=now_ms, moves=moves))]

    def _is_healthy(self, now_s: float, node: str) -> bool:
        """Return whether the node renews its session and has a correct clock.

        Skew counts only once it persists: after an outage, the first node to renew appears far ahead of the others.
        """
        skewed_since_s = self._skewed_since_s.get(node, now_s)
        return max(self.silent_s(now_s, node), now_s - skewed_since_s) < self._suspect_after_s(node)

    def _may_propose(self, action: Action, now_s: float) -> bool:
        """Allow one proposal per action at a time, because its effect is only visible after it commits."""
        earlier = self._proposed.get(action.key)
        if earlier is not None and not (action.is_urgent and now_s >= earlier[0] + ACTION_RETRY_S):
            return False
        self._proposed[action.key] = now_s, action.cost
        return True


def plan_moves(owners: Sequence[BucketOwner], nodes: Collection[str]) -> tuple[BucketMove, ...]:
    """Return the moves that assign every bucket to one of `nodes`, with counts that differ by at most one.

    A bucket moves only if its owner is not in `nodes` or exceeds its share. If `nodes` is empty nothing moves, because
    the current owners may come back.
    """
    if not nodes:
        return ()
    held = _held(owners, nodes)
    quotas = _quotas(held, len(owners))
    unassigned = [bucket for bucket, owner in enumerate(owners) if owner.node not in held]
    for node, buckets in held.items():
        unassigned.extend(buckets[quotas[node] :])
    return tuple(
        BucketMove(bucket=bucket, expected_epoch=owners[bucket].epoch, node=node)
        for bucket, node in zip(sorted(unassigned), _vacancies(held, quotas), strict=True)
    )


def _held(owners: Sequence[BucketOwner], nodes: Collection[str]) -> dict[str, list[int]]:
    held: dict[str, list[int]] = {node: [] for node in sorted(nodes)}
    for bucket, owner in enumerate(owners):
        if owner.node in held:
            held[owner.node].append(bucket)
    return held


def _quotas(held: Mapping[str, Sequence[int]], buckets: int) -> dict[str, int]:
    """Return each node's share. The remainder goes to the nodes that already own the most, which saves moves."""
    share, remainder = divmod(buckets, len(held))
    largest_first = sorted(held, key=lambda node: (-len(held[node]), node))
    return {node: share + (rank < remainder) for rank, node in enumerate(largest_first)}


def _vacancies(held: Mapping[str, Sequence[int]], quotas: Mapping[str, int]) -> list[str]:
    return [node for node, buckets in held.items() for _ in range(quotas[node] - min(len(buckets), quotas[node]))]


def _observe_renewals(last: dict[str, _LastRenewal], now_s: float, sessions: Sequence[Session]) -> None:
    for session in sessions:
        seen = last.get(session.node)
        renewal = (session.opened_ms, session.incarnation, session.renewal)
        if seen is None or seen.renewal != renewal:
            last[session.node] = _LastRenewal(renewal, now_s)


def _cost(claims: int) -> int:
    """Return the cost of an action that revokes claims."""
    return ACTION_CLAIMS + min(claims, COUNTED_CLAIMS_MAX)


def _suspect(now_ms: int, session: Session) -> Action:
    command = SuspectSession(now_ms=now_ms, node=session.node, incarnation=session.incarnation, renewal=session.renewal)
    return Action(key=("suspect", session.node, session.incarnation), command=command)


def _expire(now_ms: int, node: str, incarnation: int, renewal: int, silent_s: float | None = None) -> Action:
    command = ExpireSession(now_ms=now_ms, node=node, incarnation=incarnation, renewal=renewal)
    return Action(key=("expire", node, incarnation), command=command, silent_s=silent_s)
