"""Per-team counts for quotas and fair sharing: of jobs, of claims, and of rows in tables with a shared size limit.

Every team is counted, because a quota may be set while the team holds thousands of claims.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from statemachine.model.records import ClaimCounts, Run
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.keys import KIND_MASK, LANE_SLOW, U64, group_key, team_prefix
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
    claims: dict[str, ClaimCounts] = {}
    """By node, or by pool for stateless workers."""
    turn: int = 0
    """Sequence number of the team's last turn at dispatch; the lowest wins a tie. A turn lasts `weight` claims."""
    turn_claims: int = 0
    """Claims made in the current turn."""

    def hold_claim(self, run: Run, holder: str, change: int) -> None:
        """Count a claim of a node or worker pool that started (+1) or ended (-1)."""
        self.hold(run, change)
        if run.lane[1] & LANE_SLOW:
            self.held_slow += change
        count_claim(self.claims, holder, run, change)

    def move_claims(self, counts: ClaimCounts, source: str, target: str) -> None:
        """Count some claims of one node or worker pool for another."""
        for holder, sign in ((source, -1), (target, 1)):
            for held, moved in zip(self.claims.setdefault(holder, _no_claims()), counts, strict=True):
                held[:] = [count + sign * change for count, change in zip(held, moved, strict=True)]

    def hold(self, run: Run, change: int) -> None:
        """Count a claim or a detached run that started (+1) or ended (-1) against the quota."""
        self.held += change
        if run.ahead:
            self.held_ahead += change
        assert self.held >= self.held_ahead >= 0, "a claim ends once"


def _no_claims() -> ClaimCounts:
    return list(_NO_CLAIMS), list(_NO_CLAIMS)


def claims_in(claims: Mapping[str, ClaimCounts], key: str, ahead: bool) -> Sequence[int]:
    """Return the due claims, or the claims ahead of time, that are counted under `key`, indexed like TARGET_TYPES."""
    counts = claims.get(key)
    return _NO_CLAIMS if counts is None else counts[ahead]


def count_claim(claims: dict[str, ClaimCounts], key: str, run: Run, change: int) -> None:
    if key not in claims:
        claims[key] = _no_claims()
    claims[key][run.ahead][run.lane[1] & KIND_MASK] += change


def without_empty(claims: Mapping[str, ClaimCounts]) -> dict[str, ClaimCounts]:
    """Return the counts as they are stored: sorted, and without the keys that have no claim."""
    return {key: counts for key, counts in sorted(claims.items()) if any(map(any, counts))}


_decode_use = decoder_of(TeamUse)


class Usage(dict[str, TeamUse]):
    """The counts of the teams that one apply touches, loaded on first use."""

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        super().__init__()
        self._transaction = transaction
        self._tables = tables
        self._turn = 0
        self._stored: dict[str, bytes | None] = {}

    def __missing__(self, team: str) -> TeamUse:
        value = self._stored[team] = self._transaction.get(team.encode(), db=self._tables.team_use)
        use = self[team] = TeamUse() if value is None else _decode_use(value)
        return use

    def count_dispatch(self, use: TeamUse, weight: int) -> None:
        """Count a claim against the team's turn. After `weight` claims, the team loses ties to all other teams."""
        use.turn_claims += 1
        if use.turn_claims >= weight:
            self._turn = (self._turn or self._transaction.number(TURN_KEY, self._tables.meta)) + 1
            use.turn, use.turn_claims = self._turn, 0

    def flush(self) -> None:
        """Write the changed counts. A team without jobs or claims has no row."""
        transaction, table = self._transaction, self._tables.team_use
        for team, use in sorted(self.items()):
            if use.claims:
                use.claims = without_empty(use.claims)
            if not (use.jobs or use.held):
                transaction.delete(team.encode(), db=table)
            elif (value := encode(use)) != self._stored[team]:
                transaction.put(team.encode(), value, db=table)
        if self._turn:
            transaction.put(TURN_KEY, U64.pack(self._turn), db=self._tables.meta)


def read_use(transaction: Transaction, tables: Tables, team: str) -> TeamUse:
    return transaction.read(team.encode(), tables.team_use, _decode_use) or TeamUse()


def count_of(transaction: Transaction, counts: Any, team: str | None) -> int:
    """Return a team's entry in the table `counts`. None stands for rows that belong to no team."""
    return transaction.number(team_prefix(team or ""), counts)


def add_to_count(
    transaction: Transaction, counts: Any, team: str | None, change: int, group: str | None = None
) -> None:
    """Change the entry of a team, or of one of its groups, in the table `counts`; zero is not stored."""
    key = team_prefix(team or "") if group is None else group_key(team or "", group)
    if count := transaction.number(key, counts) + change:
        transaction.put(key, U64.pack(count), db=counts)
    else:
        transaction.delete(key, db=counts)
