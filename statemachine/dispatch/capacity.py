"""Decide which sessions have room for a run, and choose one.

A session has two separate rooms: `slots` for due runs, and `ahead` for claims made before their release time. Each is
also limited per kind of target (`kind_slots`). The headroom rule applies to every one of these limits.
"""

from __future__ import annotations

from collections.abc import Iterable

from statemachine.model.headroom import admits, headroom
from statemachine.model.records import Run
from statemachine.store.apply_context import ApplyContext, NodeState
from statemachine.store.keys import KINDS
from statemachine.store.usage import TeamUse


def takes_claims(ctx: ApplyContext, seat: NodeState) -> bool:
    """A node whose clock is off would start its runs at the wrong time."""
    return seat.takes_claims and not ctx.is_clock_skewed(seat.wall_ms)


class Capacity:
    """The sessions among `seats` that can run one kind of target, given by its index in KINDS."""

    def __init__(self, seats: Iterable[NodeState], code: int) -> None:
        self._code = code
        self._kind = kind = KINDS[code]
        self._seats = {
            seat.session.node: seat
            for seat in seats
            if kind not in seat.session.down and seat.session.kind_slots.get(kind) != 0
        }

    def has_free(self, *, ahead: bool) -> bool:
        """Return whether any session has a free slot, reserved or not."""
        return any(self._free(seat, ahead) > 0 for seat in self._seats.values())

    def admit(self, use: TeamUse, weight: int, *, ahead: bool) -> bool:
        """Return whether any session accepts one more claim of this team."""
        return any(self._admits(seat, use, weight, ahead) for seat in self._seats.values())

    def held_by(self, use: TeamUse, *, ahead: bool) -> int:
        """Count the team's claims on these sessions; only those of this kind where a session limits the kind."""
        held = 0
        for node, counts in use.claims.items():
            seat = self._seats.get(node)
            if seat is not None:
                held += counts[ahead][self._code] if self._kind in seat.session.kind_slots else sum(counts[ahead])
        return held

    def choose(self, run: Run, use: TeamUse, weight: int, owner: str | None, *, ahead: bool) -> str | None:
        """Return the node for a run: the bucket owner unless it is busy, else the least busy node. A retry avoids the
        node of the previous attempt. None if no session admits the run."""
        last = run.attempts[-1].node if run.attempts else None
        if owner != last and owner in self._seats:
            seat = self._seats[owner]
            if (not self._code or spare_fraction(seat, self._kind) > 0) and self._admits(seat, use, weight, ahead):
                return owner
        ranked = sorted([(node == last, -self._spare(seat, ahead), node) for node, seat in self._seats.items()])
        for _, _, node in ranked:
            if self._admits(self._seats[node], use, weight, ahead):
                return node
        return None

    def _admits(self, seat: NodeState, use: TeamUse, weight: int, ahead: bool) -> bool:
        session = seat.session
        capacity, used = (session.ahead, seat.held_ahead) if ahead else (session.slots, seat.held_due)
        limit = session.kind_slots.get(self._kind)
        if limit is None and capacity - used > headroom(capacity):  # The usual case needs no counts of the team.
            return True
        held = use.claims_on(session.node, ahead)
        if not admits(capacity, used, sum(held), weight):
            return False
        return limit is None or admits(limit, self._used_of_kind(seat, ahead), held[self._code], weight)

    def _free(self, seat: NodeState, ahead: bool) -> int:
        session = seat.session
        free = session.ahead - seat.held_ahead if ahead else session.slots - seat.held_due
        limit = session.kind_slots.get(self._kind)
        return free if limit is None else min(free, limit - self._used_of_kind(seat, ahead))

    def _spare(self, seat: NodeState, ahead: bool) -> float:
        """Rank a session by its unused capacity. A noop needs no slot on the node, only room for its claim."""
        return spare_fraction(seat, self._kind) if self._code else self._free(seat, ahead)

    def _used_of_kind(self, seat: NodeState, ahead: bool) -> int:
        return (seat.kinds_ahead if ahead else seat.kinds_due).get(self._kind, 0)


def spare_fraction(seat: NodeState, kind: str) -> float:
    """Return the fraction of a node's slots for this kind that is neither claimed nor reserved; negative if claims
    may queue on the node. Claims of both rooms count, because there they compete for the same slots."""
    spare = _unreserved(seat.session.slots, seat.held_due + seat.held_ahead)
    limit = seat.session.kind_slots.get(kind)
    if limit is None:
        return spare
    return min(spare, _unreserved(limit, seat.kinds_due.get(kind, 0) + seat.kinds_ahead.get(kind, 0)))


def _unreserved(capacity: int, used: int) -> float:
    return (capacity - headroom(capacity) - used) / (capacity or 1)
