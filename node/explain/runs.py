"""Explain one run, or one tick of a skipped range."""

from collections.abc import Iterator
from dataclasses import replace

from node.base.clock import instant
from node.explain.calendars import calendar_finding
from node.explain.evidence import LATE_MS, Evidence, duration, place_of, ranked, sentence, worst
from node.explain.failures import attempt_finding, why_dead
from node.explain.interruptions import current_interruptions, interruptions_between
from node.explain.make_ups import with_make_up
from node.explain.waits import (
    first_start_ms,
    jitter,
    overlap_finding,
    ready_at_ms,
    unconfirmed_finding,
    why_late,
    why_waiting,
)
from node.interface.explanations import Explanation, Finding, Severity
from statemachine.model.job_spec import outage_retries
from statemachine.model.records import (
    OVERDUE,
    AttemptOutcome,
    Run,
    RunKind,
    RunState,
    SkipReason,
)
from statemachine.model.targets import CALL_TYPES
from statemachine.store.keys import is_tick


def explain_run(evidence: Evidence, run: Run, tick_ms: int | None = None) -> Explanation:
    """Explain a run. `tick_ms` selects a tick of a skipped range, by default the first."""
    tick_ms = run.due_ms if tick_ms is None else tick_ms
    subject = f"The tick at {instant(tick_ms)}"
    if run.kind is not RunKind.SCHEDULED:
        subject = f"The {run.kind} run for {instant(run.due_ms)}"
    predicate, severity, findings = _describe(evidence, run, tick_ms)
    return Explanation(
        summary=f"{subject} {predicate}.",
        severity=worst(findings, severity),
        tick_ms=tick_ms if is_tick(run) else None,
        run_id=run.run_id,
        findings=ranked(findings),
    )


def related_run_ids(run: Run) -> list[str]:
    """Return the ids of the runs that blocked or replaced a run."""
    blocker_ids = [wait.about for wait in run.waits if wait.cause == "overlap"]
    return list(filter(None, [run.displaced_by, *blocker_ids]))


def is_waiting(evidence: Evidence, run: Run) -> bool:
    """Return whether a run is due and its next attempt has not started."""
    return run.state in (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED) and run.release_ms <= evidence.now_ms


def _describe(evidence: Evidence, run: Run, tick_ms: int) -> tuple[str, Severity, list[Finding]]:
    """Return what happened to a run as a predicate, the least severity of that, and the findings."""
    if run.state is RunState.SKIPPED:
        others = (
            f", as one of {run.count:,} ticks up to {instant(run.until_ms)}" if run.until_ms and run.count > 1 else ""
        )
        is_ahead = tick_ms > evidence.now_ms
        return f"{'is' if is_ahead else 'was'} skipped{others}", "info", _why_skipped(evidence, run, tick_ms)
    start_ms, ready_ms = first_start_ms(run), ready_at_ms(evidence, run)
    if is_waiting(evidence, run):
        findings = why_waiting(evidence, run) + list(_earlier_attempts(evidence, run))
        if run.attempts:
            return f"is waiting for attempt {run.attempt}", "info", findings
        findings += why_late(evidence, run, evidence.now_ms)
        return f"has been waiting for {duration(evidence.now_ms - ready_ms)}", "info", findings
    if run.state in (RunState.SCHEDULED, RunState.QUEUED, RunState.CLAIMED):
        if stopped := current_interruptions(evidence):  # The run was created ahead of time, before the pause.
            return "will not run unless something changes", "info", stopped
        return f"starts at {instant(run.release_ms)}", "ok", list(jitter(evidence, run.release_ms - run.due_ms))
    findings = [] if start_ms is None else why_late(evidence, run, start_ms)
    late = (
        ""
        if start_ms is None or start_ms - ready_ms < LATE_MS
        else f"started {duration(start_ms - ready_ms)} late and "
    )
    match run.state:
        case RunState.RUNNING if run.ending is not None:
            return f"{late}keeps its lock", "warning", [unconfirmed_finding(evidence, run), *findings]
        case RunState.RUNNING:
            return f"{late}is running", "ok", [*_earlier_attempts(evidence, run), *findings, _running(evidence, run)]
        case RunState.RETRYING:
            backoff = _backoff(evidence, run)
            return f"{late}is being retried", "warning", [*_earlier_attempts(evidence, run), backoff, *findings]
        case RunState.DEAD:
            tries = f" after {run.attempt} attempts" if len(run.attempts) > 1 else ""
            return f"{late}failed{tries}", "error", why_dead(evidence, run) + findings
        case RunState.CANCELLED:
            earlier = list(_earlier_attempts(evidence, run))
            return (
                f"{late}was cancelled",
                "info",
                [*with_make_up(evidence, run, _why_cancelled(evidence, run)), *earlier, *findings],
            )
        case _:
            tries = f" at attempt {run.attempt}" if run.attempt > 1 else ""
            nodes = "" if run.fan_out is None else f" (node runs: {run.fan_out.summary()})"
            earlier = [replace(one, remedy=None, commands=()) for one in _earlier_attempts(evidence, run)]
            return f"{late}succeeded{tries}{nodes}", "ok", earlier + findings


def _earlier_attempts(evidence: Evidence, run: Run) -> Iterator[Finding]:
    """Explain the last failed or lost attempt of a run that is not dead."""
    failed = [one for one in run.attempts if one.outcome not in (AttemptOutcome.SUCCEEDED, AttemptOutcome.CANCELLED)]
    if failed:
        yield replace(attempt_finding(evidence, run, failed[-1]), severity="warning")


def _running(evidence: Evidence, run: Run) -> Finding:
    if run.fan_out is not None or run.started_ms is None:
        message = f"Its node runs: {run.fan_out.summary() if run.fan_out else 'none yet'}."
    else:
        since = f"since {instant(run.started_ms)} ({duration(evidence.now_ms - run.started_ms)})"
        message = f"Attempt {run.attempt} has been running on {place_of(run)} {since}."
    remedy = "Follow its log."
    if run.lease is not None and run.pull is not None:
        message += f" The attempt ends at {instant(run.lease.until_ms)} unless the task worker renews its lease."
        remedy = "See the task worker's output. The run's log gets it when the attempt ends."
    elif run.lease is not None:
        message += f" The target accepted it, and must report by {instant(run.lease.until_ms)}."
    if run.stop is not None:
        message += f" It is being stopped ({run.stop})."
    commands = [f"horae run logs -f {run.run_id}"]
    return Finding(
        code="running", severity="info", message=message, remedy=remedy, commands=commands, run_id=run.run_id
    )


def _backoff(evidence: Evidence, run: Run) -> Finding:
    assert run.retry_at_ms is not None
    message = f"Attempt {run.attempt + 1} of {run.attempts_max} backs off until {instant(run.retry_at_ms)}."
    outage_retries_left = outage_retries(evidence.job) - run.outage_retries
    if evidence.job.target_type in CALL_TYPES and outage_retries_left > 0:
        message += f" After outage answers, such as 503, outage_retries allows {outage_retries_left} more."
    return Finding(
        code="retry_backoff",
        severity="warning",
        message=message,
        remedy="Wait for the retry, or cancel the run to stop retrying.",
        commands=[f"horae run cancel {run.run_id}"],
        run_id=run.run_id,
    )


def _why_cancelled(evidence: Evidence, run: Run) -> Finding:
    code, _, detail = (run.reason or "").partition(": ")
    when = "" if run.finished_ms is None else f" at {instant(run.finished_ms)}"
    if code == "replaced":
        successor = "A newer run" if run.displaced_by is None else f"Run {run.displaced_by}"
        return Finding(
            code="replaced",
            severity="warning",
            message=f"{successor} replaced it{when}, under the overlap policy replace.",
            remedy="To let each run finish, change the policy.",
            commands=[evidence.command("update", "--overlap-policy queue_one")],
            run_id=run.displaced_by,
        )
    message = f"It was cancelled{when}{f' ({detail})' if detail else ''}."
    return Finding(code="cancelled", severity="info", message=message)


def _why_skipped(evidence: Evidence, run: Run, tick_ms: int) -> list[Finding]:
    reason, _, detail = (run.reason or "").partition(": ")
    skipped_ms = run.finished_ms or run.created_ms
    if reason == SkipReason.OVERLAP:
        return with_make_up(evidence, run, overlap_finding(evidence, run.displaced_by or "", is_skipped=True))
    if reason == SkipReason.CALENDAR:
        return [calendar_finding(evidence, tick_ms)]
    if reason == SkipReason.PAUSED:
        unknown = Finding(code="no_record", severity="warning", message=_PAUSE_UNKNOWN)
        found = interruptions_between(evidence, min(tick_ms, skipped_ms), skipped_ms) or [unknown]
    elif reason == SkipReason.MISFIRE and run.until_ms is None:  # It had a run, which waited.
        causes = why_late(evidence, run, max(skipped_ms, ready_at_ms(evidence, run) + LATE_MS))
        found = [_misfire(evidence, run, detail), *causes]
    elif reason == SkipReason.MISFIRE:
        found = [_misfire(evidence, run, detail), *interruptions_between(evidence, tick_ms, skipped_ms)]
    elif reason == SkipReason.DEADLINE:
        found = [_start_deadline(evidence, run), *why_late(evidence, run, max(skipped_ms, run.due_ms + LATE_MS))]
    else:
        found = [_superseded(evidence, run)]
    if tick_ms > evidence.now_ms:
        return found
    return [*with_make_up(evidence, run, found[0]), *found[1:]]


_PAUSE_UNKNOWN = "The job or the cluster was paused. The details of that pause are not stored."


def _misfire(evidence: Evidence, run: Run, detail: str) -> Finding:
    job = evidence.view.job_version(run.job_id, run.job_version)
    grace = "" if job is None else f" of {duration(job.misfire_grace_s * 1000)}"
    if run.reason == OVERDUE:
        message = f"The tick's run was still waiting after its misfire_grace_s{grace}, so a newer tick took its place."
        remedy = "To run every tick, set `--misfire-policy catch_up`."
        is_set = evidence.job.misfire_policy == "catch_up"
        return Finding(code="misfire", severity="warning", message=message, remedy=None if is_set else remedy)
    message = f"The scheduler reached the tick only at {instant(run.created_ms)}, after its misfire_grace_s{grace}."
    if run.until_ms is None:
        message = f"The tick's run had not started within its misfire_grace_s{grace}."
    message += f" {sentence(detail or 'the misfire policy was skip')}"
    remedy = "To run missed ticks in future, set `--misfire-policy run_once` or `catch_up`."
    return Finding(
        code="misfire",
        severity="warning",
        message=message,
        remedy=remedy if evidence.job.misfire_policy == "skip" else None,
    )


def _start_deadline(evidence: Evidence, run: Run) -> Finding:
    deadline = "" if run.start_by_ms is None else f", {instant(run.start_by_ms)}"
    message = f"It had not started by its start deadline{deadline}."
    remedy = "To let runs wait longer, raise `--start-deadline`."
    return Finding(code="start_deadline", severity="warning", message=message, remedy=remedy)


def _superseded(evidence: Evidence, run: Run) -> Finding:
    after = evidence.view.job_version(run.job_id, run.job_version + 1)
    if after is None and evidence.job.deleted_ms is not None:
        return deleted_finding(evidence.job.deleted_ms)
    when = "" if after is None else f" at {instant(after.updated_ms)}"
    message = f"The job was updated{when} before the run started, and version {run.job_version + 1} did not keep it."
    return Finding(code="superseded", severity="info", message=message)


def deleted_finding(deleted_ms: int) -> Finding:
    return Finding(code="job_deleted", severity="info", message=f"The job was deleted at {instant(deleted_ms)}.")
