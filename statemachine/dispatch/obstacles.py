"""Find what keeps a due run in the ready queue. It mirrors the dispatcher's checks, and decides nothing.

The lateness scan stores the result in `Run.waits`, and the API shows it for runs that still wait.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from statemachine.dispatch.capacity import Capacity
from statemachine.dispatch.unavailable import unavailability
from statemachine.model.limits import SLOW_SHARE, WAIT_NODES_MAX
from statemachine.model.records import Run, RunKind, Session, Team, Wait, WaitCause
from statemachine.model.workers import WorkerPool
from statemachine.store.keys import KIND_MASK, LANE_SLOW, kind_of_lane
from statemachine.store.sessions import NodeState
from statemachine.store.usage import TeamUse


class _Claimant(NamedTuple):
    name: str
    weight: int
    use: TeamUse


class Obstacles:
    """The live nodes and worker pools at one time."""

    def __init__(self, nodes: Iterable[NodeState], pools: Iterable[WorkerPool], now_ms: int) -> None:
        self._nodes = [node for node in nodes if node.session.live]
        self._pools = [pool for pool in pools if pool.totals.live]
        self._now_ms = now_ms

    def unmet_requirement(self, team: str, run_on: dict[str, str], kind: str) -> Wait | None:
        """Return why no live node can run a team's target of type `kind` that needs these tags, or None if one can."""
        pools = self._matching_pools(team, run_on)
        if kind == "task" or any(pool.kind_slots.get(kind) != 0 for pool in pools):
            return None
        sessions = [node.session for node in self._matching_nodes(run_on)]
        cause: WaitCause
        if not (sessions or pools):
            cause = "no_matching_node"
        elif all(session.kind_slots.get(kind) == 0 for session in sessions):
            cause = "target_type_disabled"
        elif not any(_runs_kind(session, kind) for session in sessions):
            cause = "target_type_down"
        else:
            return None
        return Wait(cause=cause, at_ms=self._now_ms, about=format_tags(run_on), target_type=kind)

    def of(self, run: Run, team: Team | None, use: TeamUse, own_node: Session | None) -> Wait | None:
        """Return the obstacle of a due run in the ready queue, or None if there is no evidence of one.

        `own_node` is the latest session of a node run's node.
        """
        if run.kind is RunKind.NODE:
            return self._quota(team, use) or self._own_node(run, own_node)
        unmet = self.unmet_requirement(run.team, run.run_on, kind_of_lane(run.lane))
        return (
            unmet or self._quota(team, use) or self._capacity(run, _Claimant(run.team, team.weight if team else 1, use))
        )

    def _quota(self, team: Team | None, use: TeamUse) -> Wait | None:
        if team is None or team.max_concurrent is None or use.held < team.max_concurrent:
            return None
        return Wait(cause="team_quota", at_ms=self._now_ms, limit=team.max_concurrent, used=use.held)

    def _own_node(self, run: Run, session: Session | None) -> Wait:
        problem = "is gone" if session is None else unavailability(session, kind_of_lane(run.lane))
        return Wait(cause="node_unavailable", at_ms=self._now_ms, about=f"{run.node} {problem or 'has no slot for it'}")

    def _capacity(self, run: Run, team: _Claimant) -> Wait | None:
        kind = kind_of_lane(run.lane)
        able = [node for node in self._matching_nodes(run.run_on) if _runs_kind(node.session, kind)]
        nodes = [node for node in able if _is_available(node)]
        pools = self._matching_pools(run.team, run.run_on)
        pools = [pool for pool in pools if pool.totals.available and pool.kind_slots.get(kind) != 0]
        if not (nodes or pools):
            draining = [node for node in able if node.session.draining]
            names = ", ".join(node.session.node for node in (draining or able)[:WAIT_NODES_MAX])
            return Wait(cause="nodes_draining" if draining else "nodes_unavailable", at_ms=self._now_ms, about=names)
        if run.lane[1] & LANE_SLOW and team.use.held_slow >= (limit := self._slow_limit(run.team)):
            return Wait(cause="slow_target", at_ms=self._now_ms, limit=limit, used=team.use.held_slow)
        capacity = Capacity(nodes, run.lane[1] & KIND_MASK)
        if capacity.admit(team, ahead=False):
            return None
        if capacity.has_free(ahead=False):
            return Wait(cause="slots_reserved", at_ms=self._now_ms, used=capacity.held_by(team, ahead=False))
        if any(pool.totals.claims < _pool_slots(pool, kind) for pool in pools):
            return None  # The totals do not tell why a worker with a free slot does not take the run.
        slots = sum(_slots(node.session, kind) for node in nodes) + sum(_pool_slots(pool, kind) for pool in pools)
        return Wait(cause="no_free_slot", at_ms=self._now_ms, limit=slots, target_type=kind)

    def _slow_limit(self, team: str) -> int:
        slots = sum(node.session.slots for node in self._nodes if _is_available(node))
        slots += sum(pool.totals.slots for pool in self._pools if pool.team in (None, team))
        return max(1, slots // SLOW_SHARE)

    def _matching_nodes(self, run_on: dict[str, str]) -> list[NodeState]:
        return [node for node in self._nodes if run_on.items() <= node.session.tags.items()]

    def _matching_pools(self, team: str, run_on: dict[str, str]) -> list[WorkerPool]:
        return [pool for pool in self._pools if pool.team in (None, team) and pool.matches(run_on)]


def format_tags(tags: Mapping[str, str]) -> str:
    return ", ".join(f"{name}={value}" for name, value in sorted(tags.items()))


def _runs_kind(session: Session, kind: str) -> bool:
    return session.kind_slots.get(kind) != 0 and kind not in session.down


def _is_available(node: NodeState) -> bool:
    return node.takes_claims and node.session.off_at_ms is None


def _slots(session: Session, kind: str) -> int:
    return min(session.slots, session.kind_slots.get(kind, session.slots))


def _pool_slots(pool: WorkerPool, kind: str) -> int:
    return min(pool.totals.slots, pool.totals.available * pool.kind_slots.get(kind, pool.totals.slots))
