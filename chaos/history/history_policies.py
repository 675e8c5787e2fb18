"""What is recorded about backfills, redrives, calendars and jobs that change by themselves: the parts of a history that
are taken from history.py."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillAsked:
    """What a client wanted to be filled: a job's ticks from `from_ms` to before `to_ms`."""

    job_id: str
    from_ms: int
    to_ms: int


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillPlanned:
    """What a dry run was answered."""

    count: int
    first_ms: int | None
    last_ms: int | None


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillStepped:
    """Runs were made of some of its ticks."""

    index: int
    backfill_id: str
    ticks_ms: Sequence[int]


@dataclass(frozen=True, kw_only=True, slots=True)
class BackfillCancelled:
    """It makes no run any more."""

    index: int
    backfill_id: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Redriven:
    """A dead run began anew."""

    index: int
    at_s: float
    run_id: str


@dataclass(frozen=True, kw_only=True, slots=True)
class CalendarSet:
    """`spans`: first and last of the days on which nothing runs, each counted from 1 January of the year 1; `tz`: whose
    days they are (None: those of each job's own zone)."""

    index: int
    at_s: float
    name: str
    version: int
    tz: str | None
    spans: Sequence[tuple[int, int]]


@dataclass(frozen=True, kw_only=True, slots=True)
class ChangedItself:
    """A job was paused or deleted by nobody's wish, but as its definition says. `version`: what its definition came to
    by the pause; None: it was deleted."""

    index: int
    at_s: float
    job_id: str
    version: int | None


PolicyTruth = BackfillStepped | BackfillCancelled | Redriven | CalendarSet | ChangedItself
