"""When a run may leave its job's history, and when it must. See "Retention" in docs/concepts/history.md.

These rules read the stored records instead of the lifetimes, because a record's own times decide when it expires.
For node runs, see docs/how-to/all-nodes.md.
"""

from collections import defaultdict
from collections.abc import Iterator
from math import inf, nextafter
from typing import NamedTuple

from chaos.history.allowances import Allowance
from chaos.history.conditions import Conditions
from chaos.history.events import FinalState, History, JobChanged, Pruned, RunChanged, TeamRetentionSet, Violation
from chaos.history.periods import during, union
from chaos.history.queries import latest_state
from chaos.history.stored_runs import StoredRun, stored_runs
from chaos.history.windows import clock_lead_s
from chaos.model.uncertainty import Uncertainty

DAY_MS = 86_400_000
KEEP_DAYS_DEFAULT = 90.0
MIN_RETENTION_MS = Allowance(60_000)
"""Minimum time for which a finished run is kept, whatever the job's settings."""
SCAN_S = Allowance(66.0)
"""Time for the leader to scan all jobs."""
STORED_CLOCK_S = Allowance(9.0)


class Limits(NamedTuple):
    """The history that a job keeps. `runs` is infinite without `keep_runs`."""

    age_ms: float
    runs: float


class Retention:
    """The runs of a final state, by default the latest, and the limits that applied to each job over time."""

    def __init__(self, history: History, state: FinalState | None = None) -> None:
        state = state or latest_state(history)
        self.history = history
        self.jobs = state.jobs
        self.runs = stored_runs(state)
        self.by_job: defaultdict[str, list[StoredRun]] = defaultdict(list)
        for run in self.runs.values():
            self.by_job[run.job_id].append(run)
        self._job_changes: defaultdict[str, list[JobChanged]] = defaultdict(list)
        self._team_changes: defaultdict[str, list[TeamRetentionSet]] = defaultdict(list)
        self._listed_ms = {run_id: run.created_ms for run_id, run in self.runs.items()}
        """When each run first had a record. A resume or an edit can replace that of a skipped tick with a new one."""
        for entry in history.truth:
            if isinstance(entry, RunChanged) and entry.run_id in self.runs:
                self._listed_ms[entry.run_id] = min(self._listed_ms[entry.run_id], history.wall_ms(entry.at_s))
            elif isinstance(entry, JobChanged):
                self._job_changes[entry.job_id].append(entry)
            elif isinstance(entry, TeamRetentionSet):
                self._team_changes[entry.team].append(entry)

    def changes_s(self, job_id: str) -> list[float]:
        """Return when the job or its team was changed, in order."""
        team = self._team_changes[self.jobs[job_id].team]
        return sorted([*(one.at_s for one in self._job_changes[job_id]), *(one.at_s for one in team)])

    def first_change(self, job_id: str) -> JobChanged | None:
        return next(iter(self._job_changes[job_id]), None)

    def limits(self, job_id: str, from_s: float, until_s: float) -> list[Limits]:
        """Return the limits that a job had in a period."""
        if job_id not in self.jobs:
            return [Limits(KEEP_DAYS_DEFAULT * DAY_MS, inf)]
        changes_s = (at_s for at_s in self.changes_s(job_id) if from_s < at_s <= until_s)
        return [self._limits_at(job_id, at_s) for at_s in (from_s, *changes_s)]

    def _limits_at(self, job_id: str, at_s: float) -> Limits:
        """Rule: "The job's settings apply first, then its team's", each setting by itself."""
        stored = self.jobs[job_id]
        definitions = [one.definition for one in self._job_changes[job_id] if one.at_s <= at_s]
        own = definitions[-1] if definitions else stored
        team = [one for one in self._team_changes[stored.team] if one.at_s <= at_s][-1:]
        settings = [(own.keep_days, own.keep_runs), *((one.keep_days, one.keep_runs) for one in team)]
        days = next((days for days, _ in settings if days is not None), KEEP_DAYS_DEFAULT)
        return Limits(days * DAY_MS, next((runs for _, runs in settings if runs is not None), inf))

    def newer(self, run: StoredRun, now_ms: int) -> int:
        """Count the "newer runs of any kind or outcome". For node runs, `keep_runs` applies "to the parent"."""
        listed = (one for one in self.by_job[run.job_id] if self._listed_ms[one.run_id] <= now_ms)
        return sum(one.order > run.order for one in listed if not one.is_node_run)

    def is_beyond(self, limits: Limits, run: StoredRun, now_ms: int) -> bool:
        return now_ms - run.ended_ms > limits.age_ms or (limits.runs < inf and self.newer(run, now_ms) >= limits.runs)

    def latest_ms(self, at_s: float) -> int:
        """Return the latest time that the cluster's clock may have shown."""
        return self.history.wall_ms(at_s + clock_lead_s(self.history, at_s))

    def may_have_expired(self, run_id: str) -> bool:
        """Return whether a finished run was past `keep_days` or `keep_runs` when the test ended."""
        run, end_s = self.runs[run_id], self.history.end_s
        return self.is_beyond(self.limits(run.job_id, end_s, end_s)[0], run, self.latest_ms(end_s))


def no_early_pruning(history: History) -> Iterator[Violation]:
    """Check that a pruned run had been finished for a minute, and was past `keep_days` or `keep_runs`."""
    retention, uncertainty = Retention(history), Uncertainty(history, Conditions(history))
    for entry in history.truth:
        if isinstance(entry, Pruned) and (run := retention.runs.get(entry.run_id)):
            age_ms = retention.latest_ms(entry.at_s) - run.ended_ms
            problem = _reason_to_keep(retention, run, uncertainty.decided(entry.at_s).earliest_s, entry.at_s)
            if run.is_final and age_ms < MIN_RETENTION_MS:
                problem = f"it had finished only {age_ms / 1000:.1f} s earlier"
            if problem is not None:
                yield Violation("retention", f"run {run.run_id} was pruned too early, at {entry.at_s:.3f}: {problem}")


def only_expired_runs_are_hidden(history: History) -> Iterator[Violation]:
    """Check that a run which the API stopped listing was past `keep_days` or `keep_runs`."""
    retention = Retention(history)
    for run_id, at_s in history.unlisted_s.items():
        run = retention.runs.get(run_id)
        problem = "it has no record" if run is None else _reason_to_keep(retention, run, 0.0, at_s)
        if problem is not None:
            yield Violation("retention", f"run {run_id} was no longer listed at {at_s:.3f}: {problem}")


def _reason_to_keep(retention: Retention, run: StoredRun, from_s: float, until_s: float) -> str | None:
    """Return why none of the limits in a period allowed the removal of a run at its end, or None if one did."""
    if not run.is_final:
        return f"it is {run.state}"  # "Unfinished runs are always kept".
    now_ms, limits = retention.latest_ms(until_s), retention.limits(run.job_id, from_s, until_s)
    if any(retention.is_beyond(one, run, now_ms) for one in limits):
        return None
    age = f"{(now_ms - run.ended_ms) / 1000:.1f} s of {limits[-1].age_ms / 1000:.1f} s"
    return f"its age was {age}, and {retention.newer(run, now_ms)} runs were newer"


class _Scan(NamedTuple):
    """A time by which the leader had certainly scanned a job, and the first of its ticks that it could still keep."""

    until_s: float
    needed_ms: float


def expired_runs_are_pruned(history: History) -> Iterator[Violation]:
    """Check that a retention scan prunes every expired run.

    A job's latest scheduled runs may be kept, because they record how far its schedule has advanced.
    """
    retention, uncertainty = Retention(history), Uncertainty(history, Conditions(history))
    pruned_s = dict.fromkeys(latest_state(history).pruned_ids, -inf)
    pruned_s |= {entry.run_id: entry.at_s for entry in history.truth if isinstance(entry, Pruned)}
    for job_id in retention.jobs:
        scans = [*_scan_as_created(retention, uncertainty, job_id), *_last_scan(retention, job_id)]
        for run in retention.by_job[job_id]:
            missed = (scan for scan in scans if pruned_s.get(run.run_id, inf) > scan.until_s)
            if any(_had_expired(retention, run, scan) for scan in missed):
                message = f"run {run.run_id}, finished at {run.ended_ms}, has expired but was not pruned"
                yield Violation("retention", message)


def _last_scan(retention: Retention, job_id: str) -> Iterator[_Scan]:
    """Yield the scan before the end of the test, if the cluster had healed in time for one."""
    history, job = retention.history, retention.jobs[job_id]
    if history.end_s - SCAN_S < max(history.leader_agreed_s or history.end_s, history.healed_s):
        return
    needed_ms: float = _last_tick_ms(retention, job_id, inf)
    if job.paused_ms is not None:  # A resume can fire the ticks that the pause held back.
        needed_ms = min(needed_ms, job.first_due_ms or needed_ms, job.paused_ms - job.jitter_s * 1000)
    if job.stopped_ms is not None:  # A higher `max_runs` continues the schedule from there.
        needed_ms = min(needed_ms, job.stopped_ms)
    yield _Scan(history.end_s, needed_ms if job.deleted_ms is None else inf)


def _scan_as_created(retention: Retention, uncertainty: Uncertainty, job_id: str) -> Iterator[_Scan]:
    """Yield the last scan before the job or its team first changed, if no fault had happened by then."""
    history, created = retention.history, retention.first_change(job_id)
    if created is None or created.state != "active":
        return
    until_s = min((at_s for at_s in retention.changes_s(job_id) if at_s > created.at_s), default=history.end_s)
    quarantines = union(during(one.from_s, one.until_s) for one in history.quarantines if one.job_id == job_id)
    if (uncertainty.disturbed | quarantines) & during(0.0, until_s):
        return
    scanned_ms = history.wall_ms(until_s - SCAN_S - STORED_CLOCK_S)
    released_ms = scanned_ms - MIN_RETENTION_MS - created.definition.jitter_s * 1000  # An edit can fire later ones.
    yield _Scan(until_s, min(_last_tick_ms(retention, job_id, scanned_ms), released_ms))


def _last_tick_ms(retention: Retention, job_id: str, until_ms: float) -> int:
    ticks = (one for one in retention.by_job[job_id] if one.is_scheduled and one.created_ms <= until_ms)
    return max((one.due_ms for one in ticks), default=0)


def _had_expired(retention: Retention, run: StoredRun, scan: _Scan) -> bool:
    from_s = scan.until_s - SCAN_S
    now_ms = retention.history.wall_ms(from_s - STORED_CLOCK_S)
    if not run.is_final or run.ended_ms > now_ms - MIN_RETENTION_MS:
        return False
    if run.is_scheduled and run.due_ms >= scan.needed_ms:
        return False
    before_s = nextafter(scan.until_s, -inf)  # A change at `until_s` came after the scan.
    return all(retention.is_beyond(one, run, now_ms) for one in retention.limits(run.job_id, from_s, before_s))
