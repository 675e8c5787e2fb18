"""What a client knows of the cluster: what it was told, and has not taken away."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from node.interface import JobRequest

MADE_KEPT = 20
"""Of so many of its last jobs it still has the key."""


class Made(NamedTuple):
    """A job that it was told that it had made."""

    definition: JobRequest
    key: str
    job_id: str


@dataclass(kw_only=True, slots=True)
class Known:
    """Ids, the oldest first."""

    jobs: list[str] = field(default_factory=list)
    """That it has not deleted."""
    runs: list[str] = field(default_factory=list)
    """That it made."""
    backfills: list[str] = field(default_factory=list)
    """That it began, and has not cancelled."""
    made: deque[Made] = field(default_factory=lambda: deque(maxlen=MADE_KEPT))
