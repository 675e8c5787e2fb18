"""What becomes of an attempt after its target's first answer, as values of a history: targets that take attempts over
and complete them later."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class Detached:
    """The holder of a claim let go of it, since the target took the attempt over, and what the state machine said."""

    index: int
    run_id: str
    token: int
    code: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Completed:
    """A target's own report of an attempt's end, and what the state machine said to it: ok to a repeat, too."""

    index: int
    run_id: str
    token: int
    outcome: str
    code: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Told:
    """A try to tell a receiver what became of a run: written by the receiver."""

    at_s: float
    node: str
    """Who told it."""
    message_id: str
    number: int
    """Of all notifications of the cluster, in the order in which they were owed."""
    event: str
    url: str
    job_id: str
    run_id: str
    attempt: int
    failures: int
    """Dead runs in a row."""
    late_s: float | None
    taken: bool
    """Whether the receiver took it; its answer may have been lost all the same."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Pruned:
    """A run was forgotten. What it was then stands in the final states."""

    index: int
    at_s: float
    run_id: str
    job_id: str
