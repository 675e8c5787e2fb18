"""The description of a list of runs. Both tiers order such a list by run id, newest first."""

from dataclasses import dataclass
from typing import NamedTuple

from msgspec import Struct

from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import FINAL_STATES, Run, RunKind, RunState


def bound_at(due_ms: int) -> str:
    """Return the smallest run id that is due at `due_ms`."""
    return f"{min(max(due_ms, 0), TIME_MS_MAX + 1):012x}-0"


def due_ms_of(run_id: str) -> int:
    return int(run_id[:12], 16)


FIRST, END = bound_at(0), bound_at(TIME_MS_MAX + 1)


@dataclass(frozen=True, kw_only=True, slots=True)
class Selection:
    """The runs with ids in [`from_id`, `before_id`) that match the filters."""

    job_id: str | None = None
    team: str | None = None
    states: frozenset[RunState] = frozenset()
    """Empty matches any state."""
    node: str | None = None
    """Matches the node of any attempt."""
    only_retried: bool = False
    """Matches the runs that have, or back off before, a second attempt."""
    labels: tuple[tuple[str, str | None], ...] = ()
    """Labels of the job, as in `JobFilter`. Runs do not have them, so neither `matches` nor the archive checks them."""
    application: str | None = None
    task: str | None = None
    """The target of the job. Like the labels, it is checked apart from `matches`."""
    job_ids: tuple[str, ...] | None = None
    """Sorted ids of the only jobs that can have the labels. They narrow a search of the archive."""
    from_id: str = FIRST
    before_id: str = END
    ended_from_ms: int = 0
    """Archived runs that ended earlier have expired."""

    @classmethod
    def of_run(cls, job_id: str, run_id: str, ended_from_ms: int = 0) -> Selection:
        return cls(job_id=job_id, from_id=run_id, before_id=run_id + "\0", ended_from_ms=ended_from_ms)

    def matches(self, run: Run) -> bool:
        """Return whether the run has the selected job, team, state, node and attempts."""
        return (
            self.job_id in (None, run.job_id)
            and self.team in (None, run.team)
            and (not self.states or run.state in self.states)
            and (self.node in (None, run.node) or any(attempt.node == self.node for attempt in run.attempts))
            and (not self.only_retried or run.attempt > 1 or run.state is RunState.RETRYING)
        )

    @property
    def due_range_ms(self) -> tuple[int, int]:
        """The first and last due time that a selected run can have."""
        last_ms = due_ms_of(self.before_id)
        return due_ms_of(self.from_id), last_ms - (self.before_id == bound_at(last_ms))

    def overlaps(self, from_ms: int, until_ms: int) -> bool:
        """Return whether a selected run can be due between the two times, inclusive."""
        first_ms, last_ms = self.due_range_ms
        return from_ms <= last_ms and first_ms <= until_ms


class Newest(NamedTuple):
    """The newest runs of a selection, newest first."""

    runs: list[Run]
    cut_at: str | None = None
    """Set if older runs may exist. `runs` then has every selected run from this id on."""


class TickEntry(Struct, gc=False):
    """What verification needs of a scheduled run, or of a skipped range of `count` ticks up to `last_ms`."""

    due_ms: int
    last_ms: int
    count: int
    job_version: int
    created_ms: int
    retries: int
    state: str
    reason: str | None
    """Why the run ended or, if it has not, what it waits for."""
    has_run: bool
    is_backfill: bool = False
    """True for a backfill run that has succeeded. It is no record of its tick."""

    @classmethod
    def of(cls, run: Run) -> TickEntry:
        has_run = run.state in _STARTED or (run.state is not RunState.SKIPPED and run.has_executed)
        reason = run.reason
        if run.parked:  # An earlier attempt is not what holds it back.
            reason = "waiting"
        elif run.state not in FINAL_STATES:
            reason = "destination_unavailable" if run.destination_wait else "retrying" if run.attempts else "waiting"
        numbers = run.due_ms, run.until_ms or run.due_ms, run.count, run.job_version, run.created_ms, run.retries
        return cls(*numbers, run.state, reason, has_run, run.kind is RunKind.BACKFILL)


_STARTED = (RunState.SUCCEEDED, RunState.RUNNING)
