"""Per-team counts of jobs and claims, maintained incrementally for quotas and fair sharing.

Every team is counted, because a quota may be set while the team holds thousands of claims.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from statemachine.model.records import Run
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.keys import KIND_MASK, LANE_SLOW, U64
from statemachine.store.tables import TURN_KEY, Tables

_NO_CLAIMS = (0,) * (KIND_MASK + 1)
"""One count for every possible target code, so that a new target type does not change the stored bytes."""


class TeamUse(msgspec.Struct, array_like=True):
    """A team's counts, and its position in the order of dispatch."""

    jobs: int = 0
    held: int = 0
    """Claims and detached runs: what `max_concurrent` limits."""
    held_ahead: int = 0
    """Claims made before their release time."""
    held_slow: int = 0
    """Claims on slow targets."""
    claims: dict[str, tuple[list[int], list[int]]] = {}
    """Node → (due claims, claims ahead of time), each indexed like TARGET_TYPES."""
    turn: int = 0
    """Sequence number of the team's last turn at dispatch; the lowest wins a tie. A turn lasts `weight` claims."""
    turn_claims: int = 0
    """Claims made in the current turn."""

    def claims_on(self, node: str, ahead: bool) -> Sequence[int]:
        """Return the team's claims in one pool of a node, indexed like TARGET_TYPES."""
        counts = self.claims.get(node)
        return _NO_CLAIMS if counts is None else counts[ahead]

    def hold_claim(self, run: Run, change: int) -> None:
        """Count a session's claim that started (+1) or ended (-1)."""
        assert run.node is not None
        self.hold(run, change)
        flags = run.lane[1]
        if flags & LANE_SLOW:
            self.held_slow += change
        if run.node not in self.claims:
            self.claims[run.node] = list(_NO_CLAIMS), list(_NO_CLAIMS)
        self.claims[run.node][run.ahead][flags & KIND_MASK] += change

    def hold(self, run: Run, change: int) -> None:
        """Count a claim or a detached run that started (+1) or ended (-1) against the quota."""
        self.held += change
        if run.ahead:
            self.held_ahead += change
        assert self.held >= self.held_ahead >= 0, "a claim ends once"


_decode_use = decoder_of(TeamUse)


class Usage(dict[str, TeamUse]):
    """The counts of the teams that one apply touches, loaded on first use."""

    def __init__(self, transaction: Any, tables: Tables) -> None:
        super().__init__()
        self._transaction = transaction
        self._tables = tables
        self._turn = 0

    def __missing__(self, team: str) -> TeamUse:
        use = self[team] = read_use(self._transaction, self._tables, team)
        return use

    def count_dispatch(self, use: TeamUse, weight: int) -> None:
        """Count a claim against the team's turn. After `weight` claims, the team loses ties to all other teams."""
        use.turn_claims += 1
        if use.turn_claims >= weight:
            if not self._turn:
                (self._turn,) = U64.unpack(self._transaction.get(TURN_KEY, bytes(U64.size), db=self._tables.meta))
            self._turn += 1
            use.turn, use.turn_claims = self._turn, 0

    def flush(self) -> None:
        """Write the changed counts. A team without jobs or claims has no row."""
        transaction, table = self._transaction, self._tables.team_use
        for team, use in sorted(self.items()):
            if use.claims:
                use.claims = {node: pools for node, pools in sorted(use.claims.items()) if any(map(any, pools))}
            if not (use.jobs or use.held):
                transaction.delete(team.encode(), db=table)
            elif (value := encode(use)) != transaction.get(team.encode(), db=table):
                transaction.put(team.encode(), value, db=table)
        if self._turn:
            transaction.put(TURN_KEY, U64.pack(self._turn), db=self._tables.meta)


def read_use(transaction: Any, tables: Tables, team: str) -> TeamUse:
    value = transaction.get(team.encode(), db=tables.team_use)
    return TeamUse() if value is None else _decode_use(value)
