"""The reference model's log of state changes and notifications, from which it recounts job statistics."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from statemachine.model.job_spec import Notify
from statemachine.model.records import Job, JobStats, Run, RunState

FINAL = (RunState.SUCCEEDED, RunState.DEAD, RunState.CANCELLED, RunState.SKIPPED)


class Change(NamedTuple):
    """A run before and after a state change."""

    before: Run
    run: Run


class Notified(NamedTuple):
    job_id: str
    event: str
    run_id: str
    at_ms: int
    index: int
    """The index of the change that caused it."""


class ModelHistory:
    """All state changes in order, and how many of them have been rolled up."""

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.noted = self.rolled_up = 0
        self.notified: list[Notified] = []
        self.expired_at: dict[str, int] = {}
        """For each job removed by retention, the number of changes at that time."""
        self.waiting: dict[int, int] = {}
        """Lateness in milliseconds, by the index of a pseudo-change for a waiting run."""
        self.handled_failures: dict[str, tuple[str | None, int]] = {}
        """For each auto-paused job, its last success and the number of failures since then."""
        self.spent: set[str] = set()
        self.spent_noted: set[str] = set()
        """Auto-delete jobs that a change left without ticks: in this apply, and in earlier ones."""

    def job_changed(self, job: Job) -> None:
        if job.after_completion == "delete" and job.first_due_ms is None:
            self.spent.add(job.job_id)

    def expire(self, job_id: str) -> None:
        self.expired_at[job_id] = len(self.changes)
        self.handled_failures.pop(job_id, None)

    def changes_of(self, job_id: str, until: int) -> list[tuple[int, Change]]:
        so_far = enumerate(self.changes[:until])
        known_from = self.expired_at.get(job_id, 0)
        return [(at, change) for at, change in so_far if change.run.job_id == job_id and at >= known_from]

    def notifications_of(self, job_id: str) -> list[Notified]:
        known_from = self.expired_at.get(job_id, 0)
        return [notified for notified in self.notified if notified.job_id == job_id and notified.index >= known_from]

    def is_reported(self, index: int) -> bool:
        """Return whether the rollup sees a change, and so checks its job. Queueing and claiming are not reported."""
        before, run = self.changes[index]
        is_start_or_result = run.state in (RunState.RUNNING, RunState.RETRYING, *FINAL)
        return is_start_or_result or before.state in FINAL or index in self.waiting

    def begin_apply(self) -> None:
        self.noted = len(self.changes)
        self.spent_noted |= self.spent
        self.spent.clear()

    def roll_up(self, jobs: Mapping[str, Job], now_ms: int) -> None:
        """Create the notifications for the new changes, job by job."""
        fresh = range(self.rolled_up, self.noted)
        for index in sorted(fresh, key=lambda index: (self.changes[index].run.job_id, index)):
            job_id = self.changes[index].run.job_id
            job = jobs.get(job_id) if index >= self.expired_at.get(job_id, 0) else None
            if job is not None and job.notify is not None:
                self.notify_change(job.notify, index, now_ms)
        self.rolled_up = self.noted

    def notify_change(self, notify: Notify, index: int, now_ms: int) -> None:
        run = self.changes[index].run
        for event in self.events(notify, index):
            before = [notified.at_ms for notified in self.notifications_of(run.job_id) if notified.event == event]
            silent = event != "recovered" and before and 0 <= now_ms - before[-1] < notify.silence_s * 1000
            if event in notify.on and not silent:
                self.notified.append(Notified(run.job_id, event, run.run_id, now_ms, index))

    def events(self, notify: Notify, index: int) -> Iterator[str]:
        before, run = self.changes[index]
        if index in self.waiting:
            if self.waiting[index] >= notify.late_s * 1000:
                yield "late"
            return
        if is_late(before, run, notify):
            yield "late"
        changes = [
            (at, change) for at, change in enumerate(self.changes[: index + 1]) if change.run.job_id == run.job_id
        ]
        since = max([at for at, change in changes[:-1] if change.run.state is RunState.SUCCEEDED], default=-1)
        dead = len([at for at, change in changes if at > since and change.run.state is RunState.DEAD])
        retried = len([at for at, change in changes if at > since and change.run.state is RunState.RETRYING])
        notified_since = [t for t in self.notifications_of(run.job_id) if t.index > since]
        if run.state is RunState.DEAD and "dead" in notify.on and dead >= notify.threshold:
            yield "dead"
        elif run.state in (RunState.DEAD, RunState.RETRYING) and dead + retried >= notify.threshold:
            yield "failed"
        elif run.state is RunState.SUCCEEDED and any(
            notified.event in ("dead", "failed") for notified in notified_since
        ):
            yield "recovered"
        elif run.state is RunState.SKIPPED and str(run.reason).split(":")[0] in ("overlap", "misfire", "deadline"):
            yield "skipped"

    def handled_failures_of(self, job_id: str, last_success: str | None) -> int:
        success, failures = self.handled_failures.get(job_id, (None, 0))
        return failures if success == last_success else 0

    def stats_of(self, job_id: str) -> JobStats:
        changes = [change for _, change in self.changes_of(job_id, self.rolled_up)]
        ended = [run for _, run in changes if run.state in FINAL]
        reopened = [before for before, run in changes if before.state in FINAL and run.state not in FINAL]
        by_state = {state: _count(ended, state) - _count(reopened, state) for state in FINAL}
        skipped = RunState.SKIPPED
        tried = [run for run in ended if run.state is not skipped]
        succeeded = [run for run in ended if run.state is RunState.SUCCEEDED]
        dead = [run for run in ended if run.state is RunState.DEAD]
        since = [run for _, run in changes]
        since = since[since.index(succeeded[-1]) + 1 :] if succeeded else since
        last = tried[-1] if tried else None
        notified = {notified.event: notified.at_ms for notified in self.notifications_of(job_id)}
        well = max([at for at, item in enumerate(self.changes[: self.rolled_up]) if item.run in succeeded], default=-1)
        failing = [t for t in self.notifications_of(job_id) if t.event in ("dead", "failed") and t.index > well]
        return JobStats(
            succeeded=by_state[RunState.SUCCEEDED],
            dead=by_state[RunState.DEAD],
            cancelled=by_state[RunState.CANCELLED],
            skipped=by_state[skipped],
            ticks_skipped=_ticks(ended, skipped) - _ticks(reopened, skipped),
            retried=_count([run for _, run in changes], RunState.RETRYING),
            consecutive_failures=_count(since, RunState.DEAD),
            last_outcome=last and last.state,
            last_run_id=last and last.run_id,
            last_ms=last and last.finished_ms,
            last_success_run_id=succeeded[-1].run_id if succeeded else None,
            last_success_ms=succeeded[-1].finished_ms if succeeded else None,
            last_failure_run_id=dead[-1].run_id if dead else None,
            last_failure_ms=dead[-1].finished_ms if dead else None,
            failed_attempts=_count(since, RunState.DEAD) + _count(since, RunState.RETRYING),
            told_failing=bool(failing),
            told_ms=notified,
            failures_answered=self.handled_failures_of(job_id, succeeded[-1].run_id if succeeded else None),
        )


def is_late(before: Run, run: Run, notify: Notify) -> bool:
    """Return whether this change first reveals a late start that was not already reported while the run waited."""
    heard = run.state in (RunState.RUNNING, RunState.RETRYING, *FINAL)
    if (
        before.late_noted
        or before.state is not RunState.CLAIMED
        or not heard
        or run.retries
        or any(attempt.started_ms is not None and attempt.attempt < before.attempt for attempt in run.attempts)
        or run.started_ms is None
    ):
        return False
    late_ms = run.started_ms - run.release_ms
    if run.state is RunState.RUNNING and late_ms < 1000:
        return False
    return late_ms >= notify.late_s * 1000


def _count(runs: list[Run], state: RunState) -> int:
    return len([run for run in runs if run.state is state])


def _ticks(runs: list[Run], state: RunState) -> int:
    return sum(run.count for run in runs if run.state is state)
