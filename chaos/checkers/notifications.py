"""Checkers for notifications: every subscribed event is delivered at least once, and nothing else is."""

from collections.abc import Iterator
from http import HTTPStatus
from itertools import groupby, pairwise

from chaos.checkers.stops import slow_report_s
from chaos.history.allowances import MAINTENANCE_S, PROMPT_S, Allowance
from chaos.history.events import FinalState, Finished, History, Notification, Violation
from chaos.history.lifetimes import attempts_of
from chaos.history.queries import Redrives, latest_state, runs_of
from chaos.history.windows import clock_lag_s
from node.interface.placeholders import masked_webhook
from statemachine.model.job_spec import Notify
from statemachine.model.records import FINAL_STATES, Attempt, AttemptOutcome, Job, Run, RunKind, RunState, SkipReason

HELD_S = Allowance(300.0)
"""Longest time for which a notification waits for a digest."""
SETTLE_FACTOR = Allowance(5)
"""Multiple of `late_s` for which a job may retry unreported, and a flapping job must work to have recovered."""
OPENERS = ("dead", "failed", "unhealthy")
FAILURES = (AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT)
NOTIFIED_SKIPS = (SkipReason.OVERLAP.value, SkipReason.MISFIRE.value, SkipReason.DEADLINE.value)
EventKey = tuple[str, str, int | None]
"""Event, run ID and, for a failed attempt or a dead run, the attempt's number."""


def every_notification_arrives(history: History) -> Iterator[Violation]:
    """Check that every subscribed dead run, failed attempt, late start and skip reaches the receiver."""
    sent = {_key(notification) for notification in history.notifications if notification.accepted}
    redrives = Redrives(history)
    for state in history.states:
        for job, notify in _subscribed(state):
            for run in runs_of(state, job.job_id):
                if _follows_health(notify):
                    continue
                for event, run_id, attempt in _expected(history, job, notify, [*redrives.deaths(run), run]):
                    if (event, run_id, attempt) not in sent:
                        number = "" if attempt is None else f", attempt {attempt}"
                        message = f"{state.node}: missing {event} notification for run {run_id}{number}"
                        yield Violation("notifications", message)


def _follows_health(notify: Notify) -> bool:
    return "unhealthy" in notify.on or set(notify.on) == {"dead", "recovered"}


def _events(notify: Notify) -> set[str]:
    """Return the events that the settings subscribe to."""
    implied = {"unhealthy": _follows_health(notify), "overdue": notify.overdue_s is not None}
    return {*notify.on, *(event for event, is_implied in implied.items() if is_implied)}


def _key(notification: Notification) -> EventKey:
    attempt = notification.attempt if notification.event in ("failed", "dead") else None
    return notification.event, notification.run_id, attempt


def _subscribed(state: FinalState) -> Iterator[tuple[Job, Notify]]:
    """Yield the jobs with no notification threshold or silence."""
    for job in state.jobs.values():
        notify = job.notify
        if notify is not None and notify.threshold == 1 and notify.silence_s == 0.0:
            yield job, notify


def _expected(history: History, job: Job, notify: Notify, records: list[Run]) -> Iterator[EventKey]:
    """Yield the events of a run, given its record before each redrive and at the end."""
    first, earlier = records[0], 0
    if job.deleted_ms is None and _is_overdue(notify, first) and _is_long_ago(history, first.finished_ms or 0):
        yield "overdue", first.run_id, None
    for run in records:
        for event, attempt, at_ms in _events_of(notify, run, earlier):
            if event in notify.on and _is_long_ago(history, at_ms):
                yield (event, run.run_id, attempt)
        earlier = len(run.attempts)


def _events_of(notify: Notify, run: Run, earlier: int) -> Iterator[tuple[str, int | None, int]]:
    """Yield (event, attempt, time in Unix ms) for each event of the run after its `earlier` attempts."""
    ended_ms = run.created_ms if run.finished_ms is None else run.finished_ms
    if run.state is RunState.DEAD:
        yield "dead" if "dead" in notify.on else "failed", run.attempt, ended_ms
    if run.state is RunState.SKIPPED and (run.reason or "").partition(":")[0] in NOTIFIED_SKIPS:
        yield "skipped", None, ended_ms
    retried = run.attempts[:-1] if run.state in FINAL_STATES else run.attempts
    for attempt in retried[earlier:]:
        # A rate limit is not a failure, so only the first few of a run are notified.
        if (
            attempt.outcome in FAILURES
            and attempt.status != HTTPStatus.TOO_MANY_REQUESTS
            and attempt.finished_ms is not None
        ):
            yield "failed", attempt.attempt, attempt.finished_ms
    for attempt in run.attempts[earlier:]:
        if _is_late(notify, run, attempt):
            yield "late", None, max(ended_ms, attempt.finished_ms or 0)


def _is_overdue(notify: Notify, run: Run) -> bool:
    """Return whether a tick or a manual run that has executed finished after `overdue_s`."""
    if notify.overdue_s is None or run.kind is RunKind.BACKFILL or run.state not in (RunState.SUCCEEDED, RunState.DEAD):
        return False
    return (run.finished_ms or 0) > run.due_ms + notify.overdue_s * 1000


def _is_late(notify: Notify, run: Run, attempt: Attempt) -> bool:
    """Return whether the attempt was the first to start, and started late."""
    earlier = [other for other in run.attempts if other.attempt < attempt.attempt]
    is_first = not any(map(_has_started, earlier)) and not (earlier and run.is_redriven)
    has_waited = any(wait.cause == "destination_unavailable" for wait in run.waits)  # Its job was failing instead.
    if not is_first or has_waited or not _has_started(attempt) or attempt.outcome is AttemptOutcome.LOST:
        return False
    return (attempt.started_ms or 0) - run.release_ms >= notify.late_s * 1000


def _has_started(attempt: Attempt) -> bool:
    """An attempt that could not reach its target is no start, and a lost attempt's start may be unknown."""
    return attempt.started_ms is not None and attempt.outcome is not AttemptOutcome.UNREACHABLE


def _is_long_ago(history: History, at_ms: int) -> bool:
    return max(at_ms, history.wall_ms(history.healed_s)) <= history.wall_ms(history.end_s - MAINTENANCE_S)


def recoveries_are_notified(history: History) -> Iterator[Violation]:
    """Check that a recovery notification is sent if, and only if, a run succeeds after a notified failure."""
    for state in history.states:
        for job, notify in _subscribed(state):
            if "recovered" not in notify.on:
                continue
            sent = _created(history, state, job)
            yield from _spurious_recoveries(sent)
            if _follows_health(notify):
                continue  # A success is not enough: see `alerts_follow_health`.
            for run in runs_of(state, job.job_id):
                if run.state is RunState.SUCCEEDED and _is_long_ago(history, run.finished_ms or run.created_ms):
                    failure = _last_failure_before(history, state, sent, run)
                    if failure is not None and not any(n > failure and e == "recovered" for n, e, _ in sent):
                        message = f"{state.node}: missing recovered notification for job {job.job_id}, run {run.run_id}"
                        yield Violation("notifications", message)


def _created(history: History, state: FinalState, job: Job) -> list[tuple[int, str, str]]:
    """Return (number, event, run ID) of the job's sent and pending notifications, in order of creation."""
    pending = {number: (event, "") for number, job_id, event, _ in state.outbox if job_id == job.job_id}
    sent = {item.number: (item.event, item.run_id) for item in history.notifications if item.job_id == job.job_id}
    return sorted((number, *item) for number, item in (pending | sent).items())


def alerts_follow_health(history: History) -> Iterator[Violation]:
    """Check that a job whose alerts follow its health gets one message when it stops, and one when it recovers."""
    state = latest_state(history)
    for number, job_id, event, at_ms in state.outbox:
        if history.healthy_s_since(at_ms) > HELD_S + MAINTENANCE_S:
            yield Violation("notifications", f"{event} notification {number} of job {job_id} is still pending")
    for job, notify in _subscribed(state):
        if not _follows_health(notify):
            continue
        events = [event for _, event, _ in _created(history, state, job) if event in (*OPENERS, "recovered")]
        if any("recovered" not in pair for pair in pairwise(events)):
            yield Violation("notifications", f"job {job.job_id} was notified twice in one outage: {', '.join(events)}")
        died = any(
            run.state is RunState.DEAD and _is_long_ago(history, run.finished_ms or 0)
            for run in runs_of(state, job.job_id)
        )
        if not events and (_stayed_late(history, job) or (died and "dead" in notify.on)):
            yield Violation("notifications", f"job {job.job_id} stopped, but no notification was sent")
        if (
            job.deleted_ms is None
            and events
            and (events[-1] == "recovered") == _is_stopped_at_end(history, job, notify, state)
        ):
            yield Violation("notifications", f"the last notification of job {job.job_id}, {events[-1]}, is out of date")


def _stayed_late(history: History, job: Job) -> bool:
    """Return whether the job was late for long enough that a renewal, which checks the alerts, must have committed."""
    for is_late, group in groupby(history.health_reports, lambda report: report.health.get(job.job_id) == "late"):
        first, *later = group
        if is_late and any(one.at_s - first.at_s > PROMPT_S + slow_report_s(one) for one in later):
            return True
    return False


def _is_stopped_at_end(history: History, job: Job, notify: Notify, state: FinalState) -> bool | None:
    """Return True if the job was late at the end, False if it had been working for a long time, and otherwise None."""
    since_s = history.end_s - SETTLE_FACTOR * notify.late_s - MAINTENANCE_S
    reports = [report for report in history.health_reports if report.at_s >= since_s]
    healths = {report.health.get(job.job_id) for report in reports}
    if since_s < history.healed_s or len(reports) < 2:
        return None
    if healths == {"late"}:
        return None if _has_recovered_after(history, job, state, reports[-1].at_s) else True
    since_ms = history.wall_ms(since_s - clock_lag_s(history, since_s))
    recent = [run for run in runs_of(state, job.job_id) if (run.finished_ms or run.created_ms) >= since_ms]
    is_clean = all(run.state in (RunState.SUCCEEDED, RunState.CLAIMED) and run.attempt == 1 for run in recent)
    has_worked = any(run.state is RunState.SUCCEEDED and _is_long_ago(history, run.finished_ms or 0) for run in recent)
    return False if healths == {"healthy"} and is_clean and has_worked else None


def _has_recovered_after(history: History, job: Job, state: FinalState, at_s: float) -> bool:
    """Return whether the job has a `recovered` notification that may be newer than a health report at `at_s`."""
    at_ms, recovery = history.wall_ms(at_s - clock_lag_s(history, at_s)), (job.job_id, "recovered")
    is_pending = any((job_id, event) == recovery and told_ms > at_ms for _, job_id, event, told_ms in state.outbox)
    return is_pending or any((one.job_id, one.event) == recovery and one.at_s > at_s for one in history.notifications)


def _spurious_recoveries(sent: list[tuple[int, str, str]]) -> Iterator[Violation]:
    failing = False
    for _, event, run_id in sent:
        if event == "recovered" and not failing:
            yield Violation("notifications", f"run {run_id} was notified as recovered without an earlier failure")
        failing = event != "recovered" if event in (*OPENERS, "recovered") else failing


def _last_failure_before(history: History, state: FinalState, sent: list[tuple[int, str, str]], run: Run) -> int | None:
    """Return the number of the last notified failure that clearly preceded the run's success, or None."""
    ended_ms = run.finished_ms or run.created_ms
    ended_s = (ended_ms - history.epoch_ms) / 1000
    before_ms = ended_ms - 1000 * max(clock_lag_s(history, at_s) for at_s in (ended_s, ended_s + PROMPT_S))
    failures = [
        number
        for number, event, run_id in sent
        if event in ("dead", "failed") and _failed_ms(state, run_id) < before_ms
    ]
    return max(failures, default=None)


def _failed_ms(state: FinalState, run_id: str) -> float:
    """Return an upper bound on the time of the run's failure, in Unix ms."""
    run = state.runs.get(run_id)
    return float("inf") if run is None or run.finished_ms is None else run.finished_ms


def no_spurious_notifications(history: History) -> Iterator[Violation]:
    """Check that every notification reports a real, subscribed event, and that duplicates are identical."""
    latest = latest_state(history)
    first: dict[str, Notification] = {}
    redrives = Redrives(history)
    for notification in history.notifications:
        before = first.setdefault(notification.message_id, notification)
        if (before.number, _key(before)) != (notification.number, _key(notification)):
            yield Violation(
                "notifications",
                f"message {notification.message_id} changed from {_key(before)} to {_key(notification)}",
            )
        job, run = latest.jobs.get(notification.job_id), latest.runs.get(notification.run_id)
        if job is None or run is None:
            continue
        problems = [_problem(notification, job.notify, record) for record in (*redrives.deaths(run), run)]
        problem = problems[-1] if all(problems) else None
        if notification.reason == "unavailable" and not _had_outage(history, job, notification.at_s):
            problem = "its destination had not been unavailable"
        if problem is not None:
            yield Violation(
                "notifications", f"spurious {notification.event} notification for run {notification.run_id}: {problem}"
            )


def _had_outage(history: History, job: Job, until_s: float) -> bool:
    """Return whether the job was refused by `until_s`, or a node had failed to connect to its destination."""
    jobs = latest_state(history).jobs
    alike = {one.job_id for one in jobs.values() if one.target.destination() == job.target.destination()}
    return any(
        (one.is_refused and one.claim.job_id == job.job_id)
        or (isinstance(one.report, Finished) and one.report.is_unsent and one.claim.job_id in alike)
        for one in attempts_of(history).values()
        if one.claim.at_s <= until_s + history.observation_lag_s
    )


def _problem(notification: Notification, notify: Notify | None, run: Run) -> str | None:
    is_unavailable = notification.reason == "unavailable"  # The run waits for its destination instead of dying.
    wanted = {notification.event, *(["dead"] if is_unavailable and notification.event == "unhealthy" else [])}
    if notify is None or not wanted & _events(notify) or masked_webhook(notification.url) != masked_webhook(notify.url):
        return "the job did not subscribe to it"
    if notification.event == "dead" and (run.state is not RunState.DEAD or notification.failures < notify.threshold):
        return f"the run is {run.state.value}, after {notification.failures} consecutive dead runs"
    if notification.event == "recovered" and run.state is not RunState.SUCCEEDED:
        return f"the run is {run.state.value}"
    if notification.event == "skipped" and (run.reason or "").partition(":")[0] not in NOTIFIED_SKIPS:
        return f"the run is {run.state.value} ({run.reason})"
    if notification.event == "late" and (notification.late_s or 0.0) < notify.late_s:
        return f"the run was only {notification.late_s} s late"
    is_dead = run.state is RunState.DEAD and notification.attempt == run.attempt
    if (
        notification.event == "failed"
        and not (is_dead or is_unavailable)
        and not any(_failed(run, notification.attempt))
    ):
        return f"attempt {notification.attempt} did not fail"
    return None


def _failed(run: Run, number: int) -> Iterator[bool]:
    return (attempt.outcome in FAILURES for attempt in run.attempts if attempt.attempt == number)
