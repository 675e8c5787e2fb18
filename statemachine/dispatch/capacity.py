"""Decide which sessions have capacity for a run, and choose one.

A session has two separate pools: `slots` for due runs, and `ahead` for claims made before their release time. Each is
also limited per target kind (`kind_slots`). The headroom rule applies to every one of these limits.
"""

from __future__ import annotations

from collections.abc import Iterable

from statemachine.model.headroom import admits, headroom
from statemachine.model.records import Run
from statemachine.model.targets import TARGET_TYPES
from statemachine.store.apply_context import ApplyContext, NodeState
from statemachine.store.usage import TeamUse


def takes_claims(ctx: ApplyContext, node_state: NodeState) -> bool:
    """Return whether a session may get claims. A node with a skewed clock would start runs at the wrong time."""
    return node_state.takes_claims and not ctx.is_clock_skewed(node_state.wall_ms)


class Capacity:
    """The sessions that can run one target kind, given by its index in TARGET_TYPES."""

    def __init__(self, nodes: Iterable[NodeState], code: int) -> None:
        self._code = code
        self._kind = kind = TARGET_TYPES[code]
        self._nodes = {
            node_state.session.node: node_state
            for node_state in nodes
            if kind not in node_state.session.down and node_state.session.kind_slots.get(kind) != 0
        }

    def has_free(self, *, ahead: bool) -> bool:
        """Return whether any session has a free slot, reserved or not."""
        return any(self._free(node_state, ahead) > 0 for node_state in self._nodes.values())

    def admit(self, use: TeamUse, weight: int, *, ahead: bool) -> bool:
        """Return whether any session accepts one more claim of this team."""
        return any(self._admits(node_state, use, weight, ahead) for node_state in self._nodes.values())

    def held_by(self, use: TeamUse, *, ahead: bool) -> int:
        """Count the team's claims on these sessions. If a session limits this target kind, count only that kind."""
        held = 0
        for node, counts in use.claims.items():
            node_state = self._nodes.get(node)
            if node_state is not None:
                held += counts[ahead][self._code] if self._kind in node_state.session.kind_slots else sum(counts[ahead])
        return held

    def choose(self, run: Run, use: TeamUse, weight: int, owner: str | None, *, ahead: bool) -> str | None:
        """Return the node for a run, or None if no session admits it.

        Prefer the bucket owner unless it is busy, then the least busy node. A retry avoids the previous attempt's node.
        """
        last = run.attempts[-1].node if run.attempts else None
        if owner != last and owner in self._nodes:
            node_state = self._nodes[owner]
            if (not self._code or spare_fraction(node_state, self._kind) > 0) and self._admits(
                node_state, use, weight, ahead
            ):
                return owner
        ranked = sorted(
            [(node == last, -self._spare(node_state, ahead), node) for node, node_state in self._nodes.items()]
        )
        for _, _, node in ranked:
            if self._admits(self._nodes[node], use, weight, ahead):
                return node
        return None

    def _admits(self, node_state: NodeState, use: TeamUse, weight: int, ahead: bool) -> bool:
        session = node_state.session
        capacity, used = (session.ahead, node_state.held_ahead) if ahead else (session.slots, node_state.held_due)
        limit = session.kind_slots.get(self._kind)
        if limit is None and capacity - used > headroom(capacity):  # Outside the reserve, any team is admitted.
            return True
        held = use.claims_on(session.node, ahead)
        if not admits(capacity, used, sum(held), weight):
            return False
        return limit is None or admits(limit, self._used_of_kind(node_state, ahead), held[self._code], weight)

    def _free(self, node_state: NodeState, ahead: bool) -> int:
        session = node_state.session
        free = session.ahead - node_state.held_ahead if ahead else session.slots - node_state.held_due
        limit = session.kind_slots.get(self._kind)
        return free if limit is None else min(free, limit - self._used_of_kind(node_state, ahead))

    def _spare(self, node_state: NodeState, ahead: bool) -> float:
        """Return a session's unused capacity, for ranking. Noop runs use no slot, so only claim limits matter."""
        return spare_fraction(node_state, self._kind) if self._code else self._free(node_state, ahead)

    def _used_of_kind(self, node_state: NodeState, ahead: bool) -> int:
        return (node_state.kinds_ahead if ahead else node_state.kinds_due).get(self._kind, 0)


def spare_fraction(node_state: NodeState, kind: str) -> float:
    """Return the fraction of a node's slots for this kind that is neither claimed nor reserved.

    A negative result means that claims may have to queue on the node. Due claims and claims ahead of time both count.
    """
    spare = _unreserved(node_state.session.slots, node_state.held_due + node_state.held_ahead)
    limit = node_state.session.kind_slots.get(kind)
    if limit is None:
        return spare
    return min(spare, _unreserved(limit, node_state.kinds_due.get(kind, 0) + node_state.kinds_ahead.get(kind, 0)))


def _unreserved(capacity: int, used: int) -> float:
    return (capacity - headroom(capacity) - used) / (capacity or 1)
