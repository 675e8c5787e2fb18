"""The records of the dead list. See "The dead list" in DESIGN.md."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.model.limits import RUN_ID_LENGTH_MAX, TEAM_LENGTH_MAX
from statemachine.model.records import Cause, Record, Stamp

SAMPLE_LENGTH_MAX = 300
"""Characters of a sample error."""
SLICE_SPAN = 3_600_000_000
"""The stamps that one slice can cover: one hour of the clock."""

TeamName = Annotated[str, Meta(max_length=TEAM_LENGTH_MAX, pattern=r"\A[!-~]+\Z")]


class DeadRun(Record, frozen=True, kw_only=True):
    """The fields of a dead run that the dead list uses."""

    run_id: Annotated[str, Meta(max_length=RUN_ID_LENGTH_MAX)]
    team: TeamName
    cause: Cause
    stamp: Stamp
    error: Annotated[str, Meta(max_length=SAMPLE_LENGTH_MAX)]


class DeadSlice(Record, frozen=True, kw_only=True):
    """The listed runs of a group that have a range of stamps. The slices of a group do not overlap."""

    first: int
    last: int
    """The range of stamps, inclusive. It does not shrink when a run leaves."""
    from_ms: int
    until_ms: int
    """The range of due times, inclusive."""
    count: int
    run_id: str | None
    """The last run, unless it has left the list."""
    error: str
    """The error of that run."""


class DeadListStatus(Record, frozen=True, kw_only=True):
    """The counters of the dead list."""

    stamp: int = 0
    """The highest stamp so far."""
    indexed_from: str = ""
    """Always empty, except while release 0.4.0 indexes older runs. This release refuses such a state."""
