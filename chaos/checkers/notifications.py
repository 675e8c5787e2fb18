"""At least once, whoever asked to be told what becomes of a job's runs is told; and of nothing else."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.history.events import FinalState, History, Notification, Violation
from chaos.history.queries import latest_state, runs_of
from node.interface import FINAL_STATES, Attempt, AttemptOutcome, Job, Notify, Run, RunState, SkipReason

OWED_S = 15.0
"""So long after a run has ended, or after the healing, its notification is with the receiver: a renewal counts the end,
the leader's node looks twice a second, and the receiver may refuse the first try."""
CLOCKS_S = 12.0
"""Ends are stamped by nodes; two that are further apart are in this order."""
FAILURES = (AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT)
SKIPS_TOLD = (SkipReason.OVERLAP.value, SkipReason.MISFIRE.value, SkipReason.DEADLINE.value)
Telling = tuple[str, str, int | None]
"""Event, run, and of a failed attempt its number."""


def every_notification_arrives(history: History) -> Iterator[Violation]:
    """Each dead run, failed attempt, late start and skip that a job asks to be told of has reached its receiver."""
    told = {_key(one) for one in history.notifications if one.accepted}
    redriven = _redriven(history)
    for state in history.states:
        for job, notify in _asking(history, state):
            for run in runs_of(state, job.job_id):
                if run.run_id in redriven:
                    continue
                for event, run_id, attempt in _owed(history, notify, run):
                    if (event, run_id, attempt) not in told:
                        number = "" if attempt is None else f", attempt {attempt}"
                        what = f"{state.node}: nobody was told that run {run_id}{number} was {event}"
                        yield Violation(guarantee="notifications", message=what)


def _key(one: Notification) -> Telling:
    return (one.event, one.run_id, one.attempt if one.event == "failed" else None)


def _asking(history: History, state: FinalState) -> Iterator[tuple[Job, Notify]]:
    """Jobs that asked to be told at once and of each; what is redriven is counted anew, and is not looked at."""
    redriven = _redriven(history)
    for job in state.jobs.values():
        notify = job.notify
        if notify is None or job.job_id in redriven:
            continue
        if notify.threshold == 1 and notify.silence_s == 0.0:
            yield job, notify


def _redriven(history: History) -> set[str | None]:
    """Runs, and jobs."""
    return {one.subject for one in history.operations if one.kind.startswith("redrive")}


def _owed(history: History, notify: Notify, run: Run) -> Iterator[Telling]:
    for event, attempt, at_ms in _events_of(notify, run):
        if event in notify.on and _is_long_ago(history, at_ms):
            yield (event, run.run_id, attempt)


def _events_of(notify: Notify, run: Run) -> Iterator[tuple[str, int | None, int]]:
    """What has happened with the run: event, attempt, and when."""
    ended_ms = run.created_ms if run.finished_ms is None else run.finished_ms
    if run.state is RunState.DEAD:
        yield ("dead", None, ended_ms) if "dead" in notify.on else ("failed", run.attempt, ended_ms)
    if run.state is RunState.SKIPPED and (run.reason or "").partition(":")[0] in SKIPS_TOLD:
        yield "skipped", None, ended_ms
    tried_again = run.attempts[:-1] if run.state in FINAL_STATES else run.attempts
    for attempt in tried_again:
        if attempt.outcome in FAILURES and attempt.finished_ms is not None:
            yield "failed", attempt.attempt, attempt.finished_ms
    for attempt in run.attempts:
        if _is_late(notify, run, attempt):
            yield "late", None, max(ended_ms, attempt.finished_ms or 0)


def _is_late(notify: Notify, run: Run, attempt: Attempt) -> bool:
    """Only the first attempt that started can be late, whatever its number. Of a lost one it may not be known."""
    earlier = [one for one in run.attempts if one.attempt < attempt.attempt]
    is_first = all(one.outcome is AttemptOutcome.LOST and one.started_ms is None for one in earlier)
    if not is_first or attempt.outcome is AttemptOutcome.LOST or attempt.started_ms is None:
        return False
    return attempt.started_ms - run.release_ms >= notify.late_s * 1000


def _is_long_ago(history: History, at_ms: int) -> bool:
    return max(at_ms, history.wall_ms(history.healed_s)) <= history.wall_ms(history.end_s - OWED_S)


def recoveries_are_notified(history: History) -> Iterator[Violation]:
    """A success after a failure that was told is told, too; and no recovery without such a failure."""
    for state in history.states:
        for job, notify in _asking(history, state):
            if "recovered" not in notify.on:
                continue
            told = sorted(
                {(one.number, one.event, one.run_id) for one in history.notifications if one.job_id == job.job_id}
            )
            yield from _needless(told)
            for run in runs_of(state, job.job_id):
                if run.state is RunState.SUCCEEDED and _is_long_ago(history, run.finished_ms or run.created_ms):
                    failure = _last_failure_before(history, state, told, run)
                    if failure is not None and not any(n > failure and e == "recovered" for n, e, _ in told):
                        what = f"{state.node}: nobody was told that job {job.job_id} recovered with run {run.run_id}"
                        yield Violation(guarantee="notifications", message=what)


def _needless(told: list[tuple[int, str, str]]) -> Iterator[Violation]:
    failing = False
    for _, event, run_id in told:
        if event == "recovered" and not failing:
            yield Violation(
                guarantee="notifications", message=f"run {run_id} was told as a recovery, and no failure before it"
            )
        failing = event != "recovered" if event in ("dead", "failed", "recovered") else failing


def _last_failure_before(history: History, state: FinalState, told: list[tuple[int, str, str]], run: Run) -> int | None:
    """The number of the last failure that was told and happened well before the run succeeded."""
    before_ms = (run.finished_ms or run.created_ms) - CLOCKS_S * 1000
    failures = [
        number
        for number, event, run_id in told
        if event in ("dead", "failed") and _failed_ms(history, state, run_id) < before_ms
    ]
    return max(failures, default=None)


def _failed_ms(history: History, state: FinalState, run_id: str) -> float:
    """When it had failed at the latest."""
    run = state.runs.get(run_id)
    return float("inf") if run is None or run.finished_ms is None else run.finished_ms


def no_spurious_notifications(history: History) -> Iterator[Violation]:
    """What was told was asked for, and happened; and a message that comes again is the same."""
    latest = latest_state(history)
    first: dict[str, Notification] = {}
    redriven = _redriven(history)
    for one in history.notifications:
        before = first.setdefault(one.message_id, one)
        if (before.number, _key(before)) != (one.number, _key(one)):
            yield Violation(
                guarantee="notifications", message=f"message {one.message_id} told {_key(before)}, then {_key(one)}"
            )
        job, run = latest.jobs.get(one.job_id), latest.runs.get(one.run_id)
        if job is None or run is None or {one.run_id, one.job_id} & redriven:
            continue
        flaw = _flaw_of(one, job.notify, run)
        if flaw is not None:
            yield Violation(
                guarantee="notifications", message=f"job {job.job_id}: run {one.run_id} was told as {one.event}: {flaw}"
            )


def _flaw_of(one: Notification, notify: Notify | None, run: Run) -> str | None:
    if notify is None or one.event not in notify.on or one.url != notify.url:
        return "nobody asked for that"
    if one.event == "dead" and (run.state is not RunState.DEAD or one.failures < notify.threshold):
        return f"it is {run.state.value}, of {one.failures} dead in a row"
    if one.event == "recovered" and run.state is not RunState.SUCCEEDED:
        return f"it is {run.state.value}"
    if one.event == "skipped" and (run.reason or "").partition(":")[0] not in SKIPS_TOLD:
        return f"it is {run.state.value} for {run.reason}"
    if one.event == "late" and (one.late_s or 0.0) < notify.late_s:
        return f"it was {one.late_s} s late"
    is_dead = run.state is RunState.DEAD and one.attempt == run.attempt
    if one.event == "failed" and not is_dead and not any(_failed(run, one.attempt)):
        return f"attempt {one.attempt} has not failed"
    return None


def _failed(run: Run, number: int) -> Iterator[bool]:
    return (attempt.outcome in FAILURES for attempt in run.attempts if attempt.attempt == number)
