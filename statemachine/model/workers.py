"""The ids and sessions of stateless workers, and the pools that group them. See "Workers" in DESIGN.md."""

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from statemachine.model.records import ClaimCounts, Record, Run, Session, Token


class WorkerTotals(NamedTuple):
    """Sums over a set of workers."""

    known: int = 0
    """Workers that have a session record, live or not."""
    live: int = 0
    available: int = 0
    """Live workers that get claims: not draining, suspect or clock-skewed."""
    slots: int = 0
    """Slots of the available workers."""
    claims: int = 0
    disconnected_claims: int = 0
    """The part of `claims` that belongs to workers without a live session."""
    running: int = 0


class WorkerSession(Session, frozen=True, kw_only=True):
    """The session of a stateless worker. `http` is the address of the member that proposed its last renewal."""

    token_id: str
    """The worker token that opened the session. No other token may act for this node id."""
    pool_id: str
    renewed_ms: int
    """The cluster time of the last logged renewal, or of the session's end."""
    kinds_known: int
    """The number of target types at the cluster version of the last renewal. Only these are indexed."""
    teams: dict[str, ClaimCounts] = msgspec.field(default_factory=dict)
    """The node's claims by team, including those of its earlier sessions."""

    @property
    def claims(self) -> int:
        return sum(sum(due) + sum(ahead) for due, ahead in self.teams.values())

    def totals(self) -> WorkerTotals:
        """Return this worker's part of its pool's totals."""
        claims = self.claims if self.teams else 0
        if not self.live:
            return WorkerTotals(known=1, claims=claims, disconnected_claims=claims)
        available = int(self.is_available)
        return WorkerTotals(1, 1, available, available * self.slots, claims, 0, self.running)


class WorkerPool(Record, frozen=True, kw_only=True):
    """The workers that have the same token, tags and limits per target type, and so can run the same jobs."""

    token_id: str
    team: str | None
    """The only team whose runs the pool gets, from the token."""
    required_tags: dict[str, str]
    """Tags that a run's `run_on` must contain, from the token."""
    tags: dict[str, str]
    kind_slots: dict[str, int]
    totals: WorkerTotals = WorkerTotals()

    @property
    def tenant(self) -> tuple[str, str]:
        """Whose share of the limits the pool uses: a team can create any number of tokens."""
        return ("token", self.token_id) if self.team is None else ("team", self.team)

    def matches(self, run_on: dict[str, str]) -> bool:
        return self.required_tags.items() <= run_on.items() <= self.tags.items()


def worker_id(name: str, token: Token, session_of: Callable[[str], Session | None]) -> str:
    """Return the node id of the worker that calls itself `name`.

    It is TEAM/NAME for a team's token, so no team can name a member or a worker of another team. If the token already
    has a session under the plain name, the worker keeps that id, and so its attempts, until it is forgotten.
    """
    if token.team is None:
        return name
    earlier = session_of(name)
    return name if isinstance(earlier, WorkerSession) and earlier.token_id == token.token_id else f"{token.team}/{name}"


def name_of(node: str) -> str:
    """Return the name under which a node knows itself: its id without the team."""
    return node.rpartition("/")[2]


def team_of(node: str) -> str:
    """Return the team in a node id, or "" if it has none."""
    return node.rpartition("/")[0]


def may_hold(token: Token, run: Run) -> bool:
    """Return whether the restrictions of a worker token allow its workers to get the run."""
    return token.team in (None, run.team) and token.tags.items() <= run.run_on.items()
