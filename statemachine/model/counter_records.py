"""The record of what the cluster counted."""

from __future__ import annotations

import msgspec

from statemachine.model.records import Record


class Counters(Record, frozen=True, kw_only=True):
    """What the cluster counted, replicated so that no failover resets it."""

    fenced_writes: int = 0
    sessions_expired: int = 0
    runs_succeeded: int = 0
    runs_dead: int = 0
    runs_skipped: int = 0
    runs_cancelled: int = 0
    attempts_retried: int = 0
    jobs: int = 0
    jobs_quarantined: int = 0
    commands_failed: int = 0
    """Unexpected exceptions that were rolled back (recovery.py)."""
    ticks_skipped: dict[str, int] = msgspec.field(default_factory=dict)
    """By SkipReason; a skipped range counts each of its ticks."""
    dead_by_team: dict[str, int] = msgspec.field(default_factory=dict)
    runs_pruned: int = 0
    notifications_sent: int = 0
    notifications_failed: int = 0
    """Given up after the last try, or not even kept for want of room."""
    healed: dict[str, int] = msgspec.field(default_factory=dict)
    """What rested past its deadline and was healed (healing.py), by Fault."""
