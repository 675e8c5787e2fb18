"""Decide which sessions have capacity for a run, and choose one.

A session has two separate pools: `slots` for due runs, and `ahead` for claims made before their release time. Each is
also limited per target kind (`kind_slots`). The headroom rule applies to every one of these limits.
"""

from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Protocol

from statemachine.dispatch.worker_ring import WorkerRing
from statemachine.model.fair_share import admits, headroom
from statemachine.model.targets import TARGET_TYPES
from statemachine.model.workers import WorkerPool
from statemachine.store.apply_context import ApplyContext
from statemachine.store.sessions import NodeState, WorkerState
from statemachine.store.usage import TeamUse, claims_in

_NONE: Set[str] = frozenset()


def takes_claims(ctx: ApplyContext, node_state: NodeState) -> bool:
    """Return whether a session may get claims. A node with a skewed clock would start runs at the wrong time."""
    if ctx.timekeeping is not None:
        return node_state.takes_claims and node_state.session.off_at_ms is None
    return node_state.takes_claims and not ctx.is_clock_skewed(node_state.wall_ms)


class Claimant(Protocol):
    """The team that asks for a claim."""

    @property
    def name(self) -> str: ...
    @property
    def weight(self) -> int: ...
    @property
    def use(self) -> TeamUse: ...


class Capacity:
    """The sessions of nodes with a replica that can run one target kind, given by its index in TARGET_TYPES."""

    def __init__(self, nodes: Iterable[NodeState], code: int) -> None:
        self._code = code
        self._kind = kind = TARGET_TYPES[code]
        self._nodes = {
            node_state.session.node: node_state
            for node_state in nodes
            if kind not in node_state.session.down and node_state.session.kind_slots.get(kind) != 0
        }
        self._limits: dict[str, Mapping[str, int]] = {
            node: node_state.session.kind_slots for node, node_state in self._nodes.items()
        }
        """The limits per kind, for each key of `TeamUse.claims` that is part of this capacity."""

    def has_free(self, *, ahead: bool) -> bool:
        """Return whether any session has a free slot, reserved or not."""
        return any(self._free(node_state, ahead) > 0 for node_state in self._nodes.values())

    def admit(self, team: Claimant, *, ahead: bool) -> bool:
        """Return whether any session accepts one more claim of this team."""
        for node_state in self._nodes.values():  # noqa: SIM110  (a generator would double the cost)
            if self._admits(node_state, team, ahead):
                return True
        return False

    def held_by(self, team: Claimant, *, ahead: bool) -> int:
        """Count the team's claims on these sessions. If a session limits this target kind, count only that kind."""
        held = 0
        for holder, counts in team.use.claims.items():
            limits = self._limits.get(holder)
            if limits is not None:
                held += counts[ahead][self._code] if self._kind in limits else sum(counts[ahead])
        return held

    def choose(
        self, team: Claimant, owner: str | None, last: str | None, without: Set[str] = _NONE, *, ahead: bool
    ) -> NodeState | None:
        """Return the session for a run, or None if none admits it. `without` has node ids and pool ids to leave out.

        Prefer the bucket owner unless it is busy, then the least busy node. The node `last` is the last choice.
        """
        nodes = self._nodes
        if owner != last and owner in nodes and owner not in without:
            node_state = nodes[owner]
            if (not self._code or spare_fraction(node_state, self._kind) > 0) and self._admits(node_state, team, ahead):
                return node_state
        for _, _, node in self._ranked(last, ahead):
            if node not in without and self._admits(nodes[node], team, ahead):
                return nodes[node]
        return None

    def note_claim(self, team: Claimant, node_state: NodeState) -> None:
        """Note that the session that `choose` returned got the claim."""

    def _ranked(self, last: str | None, ahead: bool) -> list[tuple[bool, float, str]]:
        """Return the sort keys of the sessions, least busy first and the node `last` at the end."""
        ranked = []
        for node, node_state in self._nodes.items():
            spare = (self._code and node_state.spare.get(self._kind)) or self._spare(node_state, ahead)
            ranked.append((node == last, -spare, node))
        ranked.sort()
        return ranked

    def _admits(self, node_state: NodeState, team: Claimant, ahead: bool) -> bool:
        session = node_state.session
        capacity, used = (session.ahead, node_state.held_ahead) if ahead else (session.slots, node_state.held_due)
        limit = session.kind_slots.get(self._kind)
        if limit is None and capacity - used > headroom(capacity):  # Outside the reserve, any team is admitted.
            return True
        held = _claims_of(team, node_state, ahead)
        if not admits(capacity, used, sum(held), team.weight):
            return False
        return limit is None or admits(limit, self._used_of_kind(node_state, ahead), held[self._code], team.weight)

    def _free(self, node_state: NodeState, ahead: bool) -> int:
        session = node_state.session
        free = session.ahead - node_state.held_ahead if ahead else session.slots - node_state.held_due
        limit = session.kind_slots.get(self._kind)
        return free if limit is None else min(free, limit - self._used_of_kind(node_state, ahead))

    def _spare(self, node_state: NodeState, ahead: bool) -> float:
        """Return a session's unused capacity, for ranking. Noop runs take no time, so only claim limits matter."""
        return spare_fraction(node_state, self._kind) if self._code else self._free(node_state, ahead)

    def _used_of_kind(self, node_state: NodeState, ahead: bool) -> int:
        return (node_state.kinds_ahead if ahead else node_state.kinds_due).get(self._kind, 0)


class CapacityWithWorkers(Capacity):
    """A capacity that includes stateless workers. They take turns, and go first while they have spare slots."""

    def __init__(self, ctx: ApplyContext, nodes: Iterable[NodeState], pools: dict[str, WorkerPool], code: int) -> None:
        super().__init__(nodes, code)
        self._ctx = ctx
        self._pools = pools
        self._limits |= {pool_id: pool.kind_slots for pool_id, pool in pools.items()}
        self._rings: dict[str, WorkerRing | None] = {}

    def has_free(self, *, ahead: bool) -> bool:
        return super().has_free(ahead=ahead) or any(
            WorkerRing(self._ctx, self._pools, self._code).candidates(ahead=ahead)
        )

    def admit(self, team: Claimant, *, ahead: bool) -> bool:
        return super().admit(team, ahead=ahead) or self._next_worker(team, None, ahead) is not None

    def choose(
        self, team: Claimant, owner: str | None, last: str | None, without: Set[str] = _NONE, *, ahead: bool
    ) -> NodeState | None:
        worker = self._next_worker(team, last, ahead, without)
        if worker is not None and worker.session.node != last and spare_fraction(worker, self._kind) > 0:
            return worker
        found = filter(None, (super().choose(team, owner, last, without, ahead=ahead), worker))
        return min(found, key=lambda node: (node.session.node == last, -self._spare(node, ahead)), default=None)

    def note_claim(self, team: Claimant, node_state: NodeState) -> None:
        ring = self._ring(team.name)
        if ring is not None and isinstance(node_state, WorkerState):
            ring.advance(node_state)

    def _next_worker(
        self, team: Claimant, avoid: str | None, ahead: bool, without: Set[str] = _NONE
    ) -> WorkerState | None:
        """Return the next worker that admits the team. It is the node `avoid` only if no other does."""
        ring, found = self._ring(team.name), None
        for worker in () if ring is None else ring.candidates(ahead=ahead, without=without):
            if self._admits(worker, team, ahead) and not self._would_block(worker, team):
                found = worker
                if worker.session.node != avoid:
                    break
        return found

    def _would_block(self, worker: WorkerState, team: Claimant) -> bool:
        """Return whether a claim would make one team wait for another on a worker that is too small for headroom.

        This is accepted only if no member could run it, because the team might otherwise starve.
        """
        if not self._code or headroom(worker.session.slots) or spare_fraction(worker, self._kind) > 0:
            return False
        own = sum(_claims_of(team, worker, False)) + sum(_claims_of(team, worker, True))
        return own < worker.held_due + worker.held_ahead and any(node.session.slots for node in self._nodes.values())

    def _ring(self, team: str) -> WorkerRing | None:
        if team not in self._rings:
            pool_ids = [pool_id for pool_id, pool in self._pools.items() if pool.team in (None, team)]
            self._rings[team] = WorkerRing(self._ctx, pool_ids, self._code) if pool_ids else None
        return self._rings[team]


def pinned_capacity(ctx: ApplyContext, node: str, code: int) -> Capacity:
    """Return the capacity for the node runs of one member or worker, which is empty if it gets no claims."""
    node_state = ctx.node(node)
    if isinstance(node_state, WorkerState):
        is_available = node_state.session.is_available and node_state.session.version_max >= ctx.version
    else:
        is_available = node_state is not None and takes_claims(ctx, node_state)
    return Capacity([node_state] if node_state is not None and is_available else [], code)


def _claims_of(team: Claimant, node_state: NodeState, ahead: bool) -> Sequence[int]:
    if isinstance(node_state, WorkerState):
        return claims_in(node_state.teams, team.name, ahead)
    return claims_in(team.use.claims, node_state.session.node, ahead)


def spare_fraction(node_state: NodeState, kind: str) -> float:
    """Return the fraction of a node's slots for this kind that is neither claimed nor reserved.

    A negative result means that claims may have to queue on the node. Due claims and claims ahead of time both count.
    """
    if (spare := node_state.spare.get(kind)) is not None:
        return spare
    slots, limit = node_state.session.slots, node_state.session.kind_slots.get(kind)
    spare = (slots - headroom(slots) - node_state.held_due - node_state.held_ahead) / (slots or 1)
    if limit is not None:
        used = node_state.kinds_due.get(kind, 0) + node_state.kinds_ahead.get(kind, 0)
        spare = min(spare, (limit - headroom(limit) - used) / (limit or 1))
    node_state.spare[kind] = spare
    return spare
