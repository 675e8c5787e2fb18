"""Explain a job's present state."""

from collections.abc import Iterable, Iterator, Sequence, Set
from itertools import islice

from node.base.clock import instant
from node.explain.calendars import calendar_warnings
from node.explain.evidence import LATE_MS, Evidence, duration, ranked, worst
from node.explain.failures import missing_requirements, unreachable_nodes
from node.explain.interruptions import current_interruptions
from node.explain.runs import explain_run, is_waiting
from node.explain.ticks import not_started, overdue, why_no_next_tick, wrong_next_tick
from node.explain.waits import ready_at_ms, wait_finding
from node.interface.explanations import Explanation, Finding, Severity
from node.policy.pending_reasons import obstacles_in
from statemachine.model.health import WRONG_NEXT_TICK
from statemachine.model.limits import LAST_TICKS_MAX
from statemachine.model.records import FINAL_STATES, Job, JobError, Run, RunKind, RunState, Wait
from statemachine.queries.read_view import ReadView

_STOPPED = {
    "quarantined": "The job is quarantined.",
    "paused_on_failure": "The job was paused because it kept failing.",
    "job_paused": "The job is paused.",
    "cluster_paused": "The cluster is paused.",
}
_SEVERITY_OF_HEALTH: dict[str, Severity] = {"failing": "error", "late": "warning"}


def current_error(view: ReadView, job: Job) -> JobError | None:
    """Return the error that makes a job failing or late, also if a pause hides that."""
    stats, health = view.job_stats(job.job_id), view.job_health(job)
    return view.last_error(job.job_id, health, stats) if stats.failed_attempts or health == "late" else None


def notable_runs(runs: Sequence[Run], now_ms: int) -> list[Run]:
    """Return those of a job's runs that show its state, most telling first. `runs` are newest first.

    They are the last result if it is a failure, the oldest unfinished run in each state, and the last one that ended.
    """
    due = [run for run in runs if run.due_ms <= now_ms]
    ended = [run for run in due if run.state in FINAL_STATES and run.kind is not RunKind.NODE]
    results = [run for run in ended if run.state in (RunState.SUCCEEDED, RunState.DEAD)]
    last = max(results, key=lambda run: run.finished_ms or 0, default=None)
    found = [last] if last is not None and last.state is RunState.DEAD else []
    unfinished = {(run.parked, run.state): run for run in due if run.state not in FINAL_STATES}
    found += [unfinished[key] for key in sorted(unfinished)]
    return found + [run for run in ended[:1] if run.state is RunState.SKIPPED and not _is_history(run, last)]


def _is_history(skipped: Run, last_result: Run | None) -> bool:
    """Return whether a skip says nothing about the present: it was asked for, or a run has had a result since."""
    if _was_requested(skipped):
        return True
    return last_result is not None and (last_result.finished_ms or 0) >= (skipped.finished_ms or 0)


def _was_requested(skipped: Run) -> bool:
    return (skipped.reason or "").startswith(("paused", "superseded", "calendar"))


def recent_skip(view: ReadView, job_id: str, now_ms: int) -> Run | None:
    """Return the newest of the job's last ticks that was skipped although nobody asked for that."""
    ticks = islice(view.tick_index().records_until(job_id, now_ms), LAST_TICKS_MAX)
    runs = filter(None, (tick.run for tick in ticks))
    return next((run for run in runs if run.state is RunState.SKIPPED and not _was_requested(run)), None)


def explain_job(
    evidence: Evidence, runs: Iterable[Run], error: JobError | None, skipped: Run | None, causes: Iterable[Finding] = ()
) -> Explanation:
    """Explain what is wrong with a job now, from its `notable_runs`, `current_error` with its run and `recent_skip`."""
    stopped, unmet = current_interruptions(evidence), list(_unmet_requirements(evidence))
    explained = {run.run_id: (run, explain_run(evidence, run)) for run in runs}
    of_runs = [one for _, found in explained.values() for one in found.findings]
    blocking = {one.run_id for one in of_runs if one.code == "overlap"}
    shown = (one for one in of_runs if _is_shown(one, blocking))
    findings = [*stopped, *shown, *causes, *unmet]
    findings += wrong_next_tick(evidence)
    if error is not None and error.run_id not in explained and error.reason != WRONG_NEXT_TICK:
        message = (
            f"The last error, at {instant(error.at_ms)}, was: {error.detail or error.reason}. Its run has expired."
        )
        findings.append(Finding(code="history_expired", severity="warning", message=message))
    if not stopped:
        findings += [*why_no_next_tick(evidence), *not_started(evidence, evidence.now_ms)]
        findings += overdue(evidence, evidence.next_tick_ms or evidence.now_ms)
    health, stats = evidence.view.job_health(evidence.job), evidence.view.job_stats(evidence.job.job_id)
    severity = worst(findings, _SEVERITY_OF_HEALTH.get(health, "ok"))
    findings += unreachable_nodes(evidence)  # It does not affect the severity: the job still runs.
    findings += (of_calendars := calendar_warnings(evidence))
    problems = (pair for pair in explained.values() if pair[1].severity in ("warning", "error"))
    run, found = next(problems, (None, None))
    if stopped:
        headline = _STOPPED[stopped[0].code]
        if stopped[0].code == "job_paused" and (until_ms := evidence.job.paused_until_ms) is not None:
            headline = f"The job is paused until {instant(until_ms)}."
    elif stats.consecutive_failures and not stats.failed_attempts and run is not None and run.state is RunState.DEAD:
        headline, severity = "The job has finished, and its dead runs were dismissed or have expired.", "ok"
    elif health == "failing" or (run is not None and run.state is RunState.DEAD):
        failures = stats.consecutive_failures
        headline = f"The job is failing{f': its last {failures:,} runs failed' if failures > 1 else ''}."
    elif run is not None and is_waiting(evidence, run):
        headline = f"A run has been waiting for {duration(evidence.now_ms - ready_at_ms(evidence, run))}."
    elif found is not None:
        headline = found.summary
    elif any(one.code == WRONG_NEXT_TICK for one in findings):
        headline = "The job's next tick is wrong."
    elif severity in ("warning", "error"):
        headline = "The job cannot run." if unmet else "The job is behind its schedule."
    elif of_calendars and skipped is None:
        headline, severity = "The job runs, but its calendars need attention.", "warning"
    elif skipped is not None:
        found = explain_run(evidence, skipped)
        findings += found.findings  # They do not affect the severity either: the job has recovered.
        last = instant(skipped.until_ms or skipped.due_ms)
        headline, severity = f"Recent ticks were skipped, the last at {last}.", "ok"
    else:
        is_avoiding = any(one.code == "target_unreachable" for one in findings)
        headline, severity = (
            "The job runs, but not every node reaches its target." if is_avoiding else "Nothing is wrong.",
            "ok",
        )
    return Explanation(
        summary=" ".join([headline, *_last_and_next(evidence, is_stopped=bool(stopped))]),
        severity=severity,
        tick_ms=None if found is None else found.tick_ms,
        run_id=None if found is None else found.run_id,
        findings=ranked(findings),
    )


def _is_shown(finding: Finding, blocking_ids: Set[str | None]) -> bool:
    """Return whether a finding about one run matters for its job. An `overlap` already describes the blocking run."""
    if finding.code == "running" and finding.severity == "info":
        return finding.run_id not in blocking_ids
    return finding.severity != "info" or finding.code == "made_up"


def _unmet_requirements(evidence: Evidence) -> Iterator[Finding]:
    """Explain what would keep the job's next tick from succeeding."""
    job = evidence.job
    if job.deleted_ms is not None or evidence.view.first_unrecorded_ms(job.job_id) is None:
        return
    yield from missing_requirements(evidence)
    if job.group is not None and (group := evidence.view.group(job.team, job.group)) is not None and group.paused:
        yield wait_finding(evidence, Wait(cause="group_paused", at_ms=evidence.now_ms, about=job.group))
    if unmet := obstacles_in(evidence.view).unmet_requirement(job.team, job.run_on, job.target_type):
        yield wait_finding(evidence, unmet)


def _last_and_next(evidence: Evidence, *, is_stopped: bool) -> Iterator[str]:
    stats = evidence.view.job_stats(evidence.job.job_id)
    if stats.last_success_ms is not None:
        yield f"It last succeeded at {instant(stats.last_success_ms)}."
    else:
        yield "It has never succeeded." if stats.last_run_id else "No run has finished yet."
    tick_ms = None if is_stopped else evidence.next_tick_ms
    if tick_ms is None or (due_ms := evidence.due_ms(tick_ms)) <= evidence.now_ms - LATE_MS:
        return
    if due_ms - tick_ms < 1000:
        yield f"The next tick is at {instant(tick_ms)}."
    else:
        yield f"The next run starts at {instant(due_ms)}: its tick at {instant(tick_ms)}, plus the job's jitter."
