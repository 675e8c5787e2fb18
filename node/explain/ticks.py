"""Explain a point in time: the tick at or before it, whether or not that tick has a record."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from node.base.clock import instant
from node.base.wording import plural
from node.explain.calendars import calendar_finding
from node.explain.evidence import LATE_MS, Evidence, duration, ranked, worst
from node.explain.interruptions import current_interruptions, interruptions_between
from node.explain.runs import deleted_finding, explain_run
from node.explain.waits import jitter
from node.interface.explanations import Explanation, Finding
from node.policy.timeline import schedule_of
from statemachine.history.retention import RetentionRule
from statemachine.model.health import WRONG_NEXT_TICK
from statemachine.model.records import Job, Run, RunKind
from statemachine.queries.read_view import ReadView

SAME_MINUTE_MS = 60_000
CLOCK_CHANGE_NEAR_MS = 2 * 3_600_000
OVERDUE_MS = 2 * LATE_MS


def tick_before(view: ReadView, job: Job, at_ms: int) -> int | None:
    """Return the last tick up to `at_ms`. Each version counts while it was current, and the oldest kept one before."""
    history = view.job_history(job.job_id)
    for earlier in () if history is None else reversed(history.versions[:-1]):
        if job.updated_ms < at_ms and (tick_ms := schedule_of(job).last_between(job.updated_ms, at_ms)) is not None:
            return tick_ms
        job, at_ms = earlier, min(at_ms, job.updated_ms)
    return schedule_of(job).last_between(job.created_ms if job.run_at_ms is None else job.run_at_ms - 1, at_ms)


def record_of(runs: Sequence[Run], tick_ms: int | None) -> Run | None:
    """Return the record that covers a tick or is later, or else the newest one. `runs` are newest first."""
    records = [run for run in runs if run.kind is RunKind.SCHEDULED]
    covering = (run for run in records if tick_ms is not None and (run.until_ms or run.due_ms) >= tick_ms)
    return next(covering, next(iter(records), None))


def explain_time(
    evidence: Evidence, at_ms: int, tick_ms: int | None, record: Run | None, keep: RetentionRule
) -> Explanation:
    """Explain a time, given the results of `tick_before` and `record_of`, and the job's retention."""
    if record is not None and (tick_ms is None or (record.until_ms or record.due_ms) >= tick_ms):
        found = explain_run(evidence, record, max(record.due_ms, tick_ms or 0))
    elif tick_ms is None:
        found = Explanation(summary=f"The job has no tick at or before {instant(at_ms)}.", severity="info")
    else:
        found = _without_record(evidence, tick_ms, record, keep)
    notes = list(_about_the_schedule(evidence, at_ms, found.tick_ms))
    return replace(found, findings=ranked([*notes, *found.findings]), severity=worst(notes, found.severity))


def _without_record(evidence: Evidence, tick_ms: int, before: Run | None, keep: RetentionRule) -> Explanation:
    job, is_past = evidence.job, evidence.due_ms(tick_ms) <= evidence.now_ms
    pending_ms = evidence.view.first_unrecorded_ms(job.job_id)
    if pending_ms is not None and pending_ms <= tick_ms:
        findings = current_interruptions(evidence) or list(overdue(evidence, tick_ms))
        predicate = (
            "has not run" if is_past else "will not run unless something changes" if findings else "is scheduled"
        )
        if evidence.is_to_be_excluded(tick_ms):
            predicate, findings = "is skipped", [calendar_finding(evidence, tick_ms)]
        elif not findings:
            findings = list(jitter(evidence, evidence.due_ms(tick_ms) - tick_ms))
    elif job.deleted_ms is not None and job.deleted_ms <= tick_ms:
        predicate, findings = "has no run", [deleted_finding(job.deleted_ms)]
    elif before is not None and (ended := [one for one in why_no_next_tick(evidence) if one.code == "max_runs"]):
        predicate, findings = "has no run", ended
    else:
        # An outage delays or skips a tick, but that leaves a record.
        stopped = [one for one in interruptions_between(evidence, tick_ms, tick_ms) if one.code != "outage"]
        predicate, findings = "has no record", [*stopped, _no_record(evidence, tick_ms, before, keep)]
    summary = f"The tick at {instant(tick_ms)} {predicate}."
    return Explanation(summary=summary, severity=worst(findings), tick_ms=tick_ms, findings=findings)


def _no_record(evidence: Evidence, tick_ms: int, before: Run | None, keep: RetentionRule) -> Finding:
    if tick_ms < keep.after_ms:
        days = (evidence.now_ms - keep.after_ms) / 86_400_000
        kept, option = f"for {duration(round(days, 3) * 86_400_000)}", f"--keep-days {min(int(2 * days) + 1, 400)}"
    elif keep.runs is not None and before is None:
        kept, option = f"for its last {plural(keep.runs, 'run')}", f"--keep-runs {2 * keep.runs}"
    else:
        message = "Neither a run nor a skip is stored for it."
        if tick_ms < evidence.job.updated_ms:
            message += f" The job was changed at {instant(evidence.job.updated_ms)}, so its schedule may have differed."
        return Finding(code="no_record", severity="info", message=message)
    return Finding(
        code="history_expired",
        severity="info",
        message=f"The job's history is kept only {kept}.",
        remedy="Keep more history from now on.",
        commands=[evidence.command("update", option)],
    )


def overdue(evidence: Evidence, tick_ms: int) -> Iterator[Finding]:
    """Report a tick without a run that is well past its time, although nothing is paused."""
    late_ms = evidence.now_ms - evidence.due_ms(tick_ms)
    if late_ms >= OVERDUE_MS:
        yield Finding(
            code="tick_overdue",
            severity="warning",
            message=f"No run has been created for the tick at {instant(tick_ms)}, {duration(late_ms)} after its time.",
            remedy="Under load, ticks are held back while earlier runs of the job wait. Otherwise, check the nodes.",
            commands=["horae doctor"],
        )


def wrong_next_tick(evidence: Evidence) -> Iterator[Finding]:
    """Report a stored next tick that the leader has found wrong and has not corrected."""
    late = evidence.view.tick_index().late_cause(evidence.job.job_id)
    if late is not None and late.reason == WRONG_NEXT_TICK:
        yield Finding(
            code="wrong_next_tick",
            severity="warning",
            message=f"The check at {instant(late.at_ms)} found that {late.detail}.",
            remedy=(
                "Install the same tzdata on every node. If the schedule cannot be evaluated, update the job. "
                "If its ticks already ran, check the clocks, and use `horae job run` meanwhile."
            ),
            commands=["horae doctor"],
        )


def why_no_next_tick(evidence: Evidence) -> Iterator[Finding]:
    """Explain why a job has no further tick, unless it is paused or quarantined."""
    job = evidence.job
    if job.deleted_ms is not None:
        yield deleted_finding(job.deleted_ms)
    elif evidence.view.first_unrecorded_ms(job.job_id) is not None or evidence.next_tick_ms is not None:
        return
    elif job.max_runs is not None and evidence.schedule.next(evidence.now_ms) is not None:
        yield Finding(
            code="max_runs",
            severity="info",
            message=f"The job has reached its max_runs limit of {job.max_runs:,}.",
            remedy="To continue the schedule, remove the limit.",
            commands=[evidence.command("update", "--unset max_runs")],
        )
    else:
        yield _ended(evidence)


def _ended(evidence: Evidence) -> Finding:
    job = evidence.job
    if job.ends_at_ms is None:
        message = "The job runs only once." if job.run_at_ms is not None else "The schedule has no further tick."
        is_made_up = any(one.runs for one in evidence.make_ups.values())
        if evidence.has_work_left or is_made_up:
            return Finding(code="schedule_ended", severity="info", message=message)
        remedy, command = "To run it again, start it by hand.", evidence.command("run")
    else:
        message = f"The schedule has no tick after its ends_at, {instant(job.ends_at_ms)}."
        remedy, command = "To continue it, remove the end time.", evidence.command("update", "--unset ends_at")
    return Finding(code="schedule_ended", severity="info", message=message, remedy=remedy, commands=[command])


def not_started(evidence: Evidence, at_ms: int) -> Iterator[Finding]:
    starts_ms = evidence.job.starts_at_ms
    if starts_ms is not None and at_ms < starts_ms:
        is_ahead = evidence.now_ms < starts_ms
        remedy = "To start now, remove the start time."
        if evidence.job.interval_mode == "anchored":
            remedy += " That also moves the ticks, because the interval counts from it."
        yield Finding(
            code="not_started",
            severity="info",
            message=f"The schedule has no tick before its starts_at, {instant(starts_ms)}.",
            remedy=remedy if is_ahead else None,
            commands=[evidence.command("update", "--unset starts_at")] if is_ahead else [],
        )


def _about_the_schedule(evidence: Evidence, at_ms: int, tick_ms: int | None) -> Iterator[Finding]:
    """Explain why the tick is not at the requested time."""
    job = evidence.job
    if tick_ms is None and at_ms < job.created_ms:
        message = f"The job was created at {instant(job.created_ms)}."
        remedy = "To run earlier ticks, use `horae job backfill`."
        yield Finding(code="before_creation", severity="info", message=message, remedy=remedy)
        return
    for change in evidence.schedule.clock_changes(at_ms - CLOCK_CHANGE_NEAR_MS, at_ms + CLOCK_CHANGE_NEAR_MS)[:1]:
        is_skipped = change.effect == "does not run"
        yield Finding(
            code="dst",
            severity="info",
            message=f"In {job.tz} on {change.description}.",
            remedy="To run such a tick right after the change, set dst_gap." if is_skipped else None,
            commands=[evidence.command("update", "--dst-gap after")] if is_skipped else [],
        )
    if tick_ms is not None and at_ms - tick_ms < SAME_MINUTE_MS:
        return
    if job.starts_at_ms is not None and at_ms < job.starts_at_ms:
        yield from not_started(evidence, at_ms)
    elif job.ends_at_ms is not None and job.ends_at_ms < at_ms:
        yield _ended(evidence)
    else:
        following_ms = evidence.schedule.next(at_ms)
        following = "" if following_ms is None else f" Its next tick after that is at {instant(following_ms)}."
        message = f"No tick was due at {instant(at_ms)}. The schedule is now: {evidence.schedule.describe()}."
        yield Finding(code="no_tick", severity="info", message=message + following)
