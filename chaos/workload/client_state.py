"""A client's record of the objects that it has created."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from statemachine.model.job_spec import JobRequest

CREATED_KEPT = 20
"""Number of recent creates whose idempotency keys are kept."""


class CreatedJob(NamedTuple):
    """An acknowledged create."""

    definition: JobRequest
    key: str
    job_id: str


@dataclass(kw_only=True, slots=True)
class ClientState:
    """The IDs that a client knows, oldest first."""

    jobs: list[str] = field(default_factory=list)
    """Jobs that it has not deleted."""
    runs: list[str] = field(default_factory=list)
    """Manual runs that it started."""
    backfills: list[str] = field(default_factory=list)
    """Backfills that it started and has not cancelled."""
    created: deque[CreatedJob] = field(default_factory=lambda: deque(maxlen=CREATED_KEPT))
