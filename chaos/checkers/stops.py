"""The checker for silent failures: a job that stops doing its work is reported.

Only the receiver's records, in true time, and the clients' requests decide whether a job has stopped. Only the
observer's reads of the public API decide whether that was reported. The log and the final states are not used.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from chaos.history.allowances import Allowance
from chaos.history.events import HealthReport, History, Operation, Violation
from chaos.history.queries import acknowledged, is_recorded
from chaos.history.tick_oracle import period_ms_of, ticks_of
from chaos.history.windows import clock_lag_s, has_fault
from node.base.clock import unix_ms
from statemachine.model.job_spec import JobRequest

LATE_DEFAULT_S = Allowance(60.0)
LATE_MIN_S = Allowance(10.0)
REPORT_S = Allowance(8.0)
"""Time from a stop being known to its health being read: the maintenance step, replication and a poll."""
REPORT_COMMITS = Allowance(4)
"""Disk commits before health can be read: one that is under way and then its own, first to log and then to apply."""
SLOW_COMMIT_S = Allowance(8.0)
"""The slowest commit that is only a warning. A cluster cannot excuse its silence by reporting more."""
WORKED = ("succeeded", "accepted")
STOPPED = ("failing", "late", "quarantined")
RESTARTS = ("update", "pause", "resume", "cancel")
"""Requests that drop a job's waiting runs on purpose. Its next tick starts the count again."""


class Stop(NamedTuple):
    """A read of a job's health after the job had owed work for longer than its policy allows."""

    job_id: str
    since_s: float
    report: HealthReport
    is_silent: bool
    """True if neither this read nor any other within the allowed time before it reported the job."""


def stopped_jobs_are_reported(history: History) -> Iterator[Violation]:
    """Check that health or a cluster-wide finding reports each job that stops for longer than its policy allows."""
    for stop in {stop.job_id: stop for stop in stops_of(history) if stop.is_silent}.values():
        message = (
            f"job {stop.job_id} did no work from {stop.since_s:.1f} s on, but at {stop.report.at_s:.1f} s it was "
            f"{stop.report.health[stop.job_id]} and the cluster had no finding that explains it"
        )
        yield Violation("no-silent-stops", message)


def stops_of(history: History) -> Iterator[Stop]:
    """Yield the stops of each recorded job. Jobs with calendars are omitted, because any day may be excluded."""
    for create in acknowledged(history, "create"):
        definition = create.definition
        if create.subject and definition and is_recorded(history, definition) and not definition.exclude_calendars:
            yield from _Job(history, create, create.subject, definition).stops()


def slow_report_s(report: HealthReport) -> float:
    """Return the time by which the slow disks that a report shows may delay a change of health."""
    return REPORT_COMMITS * min(report.slow_commit_s, SLOW_COMMIT_S)


class _Job:
    """The ticks of one job, the work that the receiver saw, and the clients' changes. Updates keep the ticks."""

    def __init__(self, history: History, create: Operation, job_id: str, definition: JobRequest) -> None:
        self._history, self._id, self._definition = history, job_id, definition
        calls = [call for call in history.calls if call.job_id == job_id]
        run_ids = {call.run_id for call in calls}
        worked = [end for end in history.call_ends if end.run_id in run_ids and end.outcome in WORKED]
        self._calls_s = sorted(call.at_s for call in calls)
        self._changes = [
            op
            for op in history.operations
            if op.kind in (*RESTARTS, "delete") and op.result != "fail" and job_id in (op.subject or "")
        ]
        self._dismissals_s = [
            op.invoked_s
            for op in history.operations
            if op.kind in ("dismiss", "dismiss_dead") and op.result != "fail" and job_id in (op.subject or "")
        ]
        self._starts_s = sorted([create.ended_s, *(end.at_s for end in worked)])
        schedule = definition.schedule
        self._expressions = [schedule] if isinstance(schedule, str) else schedule or []
        # A tick that a client cancelled is not owed, and neither is one that ran early under a wrong clock.
        settled = {end.run_id for end in worked} | {op.subject for op in self._changes}
        ticks_ms = [at_ms for at_ms in self._ticks_ms(create) if f"{at_ms:012x}-{job_id}" not in settled]
        self._ticks_s = [(at_ms - history.epoch_ms) / 1000 for at_ms in ticks_ms]
        self._until_s = min((op.invoked_s for op in self._changes if op.kind == "delete"), default=history.end_s)
        if definition.max_runs is not None:
            # After a change, a run may have counted towards the limit without reaching the receiver.
            firsts_s = sorted(min(call.at_s for call in calls if call.run_id == run_id) for run_id in run_ids)
            ends_s = [*firsts_s[definition.max_runs - 1 :], *(op.invoked_s for op in self._changes)]
            self._until_s = min([self._until_s, *ends_s])

    def _ticks_ms(self, create: Operation) -> Sequence[int]:
        history, definition = self._history, self._definition
        if definition.run_at is not None:
            return [unix_ms(definition.run_at)]
        from_ms, until_ms = history.wall_ms(create.ended_s), history.wall_ms(history.end_s)
        starts_at_ms = unix_ms(definition.starts_at) if definition.starts_at else None
        until_ms = min(until_ms, unix_ms(definition.ends_at)) if definition.ends_at else until_ms
        tz, mode = definition.tz or "UTC", definition.interval_mode or "anchored"
        return sorted(ticks_of(self._expressions, tz, from_ms, until_ms, mode=mode, starts_at_ms=starts_at_ms))

    def stops(self) -> Iterator[Stop]:
        reported_s = float("-inf")
        for report in self._history.health_reports:
            if report.at_s >= self._until_s:
                return
            is_reported = self._is_reported(report)
            owed_s = self._owed_since_s(report.at_s)
            if owed_s is not None and self._is_too_long(owed_s, report):
                is_silent = not is_reported and self._is_too_long(max(owed_s, reported_s), report)
                if is_reported or self._id in report.health:  # Otherwise, it has completed and deleted itself.
                    yield Stop(self._id, owed_s, report, is_silent)
            reported_s = report.at_s if is_reported else reported_s

    def _is_reported(self, report: HealthReport) -> bool:
        health = report.health.get(self._id)
        if self._is_dismissed(report.at_s):
            return True
        return report.is_halted or health in STOPPED or (health == "paused" and self._may_be_paused(report.at_s))

    def _is_dismissed(self, at_s: float) -> bool:
        """Return whether the job has no tick left and a client has dismissed its dead runs, which ends its failure."""
        end = self._definition.run_at or self._definition.ends_at
        if end is None or unix_ms(end) > self._history.wall_ms(self._history.end_s):
            return False
        has_finished = all(tick_s <= at_s for tick_s in self._ticks_s)
        return has_finished and any(invoked_s <= at_s + REPORT_S for invoked_s in self._dismissals_s)

    def _may_be_paused(self, at_s: float) -> bool:
        """Return whether a client's pause may be in force. A try without a response can take effect after a resume."""
        resumes = (op for op in self._changes if (op.kind, op.result) == ("resume", "ok") and op.ended_s < at_s)
        resumed_s = max((op.invoked_s for op in resumes), default=float("-inf"))
        return any(
            op.invoked_s <= at_s + REPORT_S and (op.ended_s >= resumed_s or op.result != "ok" or op.tries > 1)
            for op in self._changes
            if op.kind == "pause"
        )

    def _owed_since_s(self, at_s: float) -> float | None:
        """Return the time of the first tick after the job's last work or change before `at_s`, or None."""
        starts_s = self._starts_s[: bisect_right(self._starts_s, at_s)]
        changes_s = [op.ended_s for op in self._changes if op.invoked_s <= at_s]
        if not starts_s:
            return None
        first = bisect_right(self._ticks_s, max([starts_s[-1], *changes_s]))
        if self._definition.run_at is None and (
            self._definition.overlap_policy != "allow" or self._definition.max_concurrent
        ):
            first += 1  # The policy may skip a tick while the result of the last run is on its way.
        return self._ticks_s[first] if first < len(self._ticks_s) else None

    def _is_too_long(self, since_s: float, report: HealthReport) -> bool:
        """Return whether the policy allows less time: a run may wait, and an attempt that began may time out."""
        definition, at_s = self._definition, report.at_s
        allowed_s = max(LATE_DEFAULT_S if definition.notify is None else definition.notify.late_s, LATE_MIN_S)
        allowed_s += definition.jitter_s + REPORT_S
        if not period_ms_of(self._expressions):  # A wrong time shifts the ticks of a job, but not an interval.
            allowed_s += clock_lag_s(self._history, at_s)
        attempt_s = (definition.timeout_s or 60.0) + definition.lease_s
        # A lost call keeps its lock for a lease, because only the target knows whether it was sent.
        has_lock = definition.overlap_policy != "allow" or definition.max_concurrent or definition.group
        may_be_lost = has_lock and has_fault(self._history, since_s - attempt_s, since_s + attempt_s)
        if may_be_lost or any(since_s - attempt_s <= call_s <= at_s for call_s in self._calls_s):
            allowed_s += attempt_s
        return at_s - since_s > allowed_s + slow_report_s(report)
