"""Findings for pauses, quarantines and outages, whether they last or have ended."""

from collections.abc import Iterator

from node.base.clock import instant
from node.explain.evidence import Evidence, duration
from node.interface.explanations import Finding, FindingCode
from statemachine.model.health import AUTOMATIC_PAUSE
from statemachine.model.records import Interruption


def current_interruptions(evidence: Evidence) -> list[Finding]:
    """Explain what stops the job now."""
    return [_finding(evidence, period) for period in _current(evidence)]


def interruptions_between(evidence: Evidence, from_ms: int, until_ms: int) -> list[Finding]:
    """Explain the pauses, quarantines and outages that overlap a period, newest first."""
    view = evidence.view
    periods = (*evidence.job.interruptions, *view.cluster_pauses(), *view.outages(), *_current(evidence))
    return [
        _finding(evidence, period)
        for period in sorted(periods, key=lambda period: -period.since_ms)
        if period.since_ms <= until_ms and (period.until_ms is None or from_ms <= period.until_ms)
    ]


def _current(evidence: Evidence) -> Iterator[Interruption]:
    job, pause = evidence.job, evidence.view.scheduling().pause
    if job.deleted_ms is not None:
        return
    if job.quarantine is not None:
        yield Interruption(kind="quarantined", since_ms=job.quarantine.since_ms, reason=job.quarantine.reason)
    if job.paused_ms is not None:
        yield Interruption(kind="job_paused", since_ms=job.paused_ms, by=job.paused_by, reason=job.pause_reason)
    if pause is not None:
        yield Interruption(kind="cluster_paused", since_ms=pause.since_ms, by=pause.by, reason=pause.reason)


def _outage(since_ms: int, until_ms: int) -> Finding:
    message = (
        f"The cluster was unavailable for {duration(until_ms - since_ms)}, from {instant(since_ms)} to "
        f"{instant(until_ms)}: it was stopped or had no quorum, or its clocks jumped forward."
    )
    return Finding(code="outage", severity="warning", message=message, remedy="See the nodes' logs from that time.")


def _finding(evidence: Evidence, period: Interruption) -> Finding:
    if period.kind == "outage":
        assert period.until_ms is not None, "an outage is recorded when it ends"
        return _outage(period.since_ms, period.until_ms)
    code: FindingCode = period.kind
    by, reason = period.by, period.reason
    if period.kind == "quarantined":
        what, ended = "An internal error put the job in quarantine", "released"
        remedy, command = "Report the error, and have an admin release the job.", evidence.command("release")
    elif period.kind == "cluster_paused":
        what, ended, by = "The cluster was paused", "resumed", by if evidence.sees_all_teams else None
        remedy, command = "Have an admin resume the cluster.", "horae cluster resume"
    else:
        what, ended = "The job was paused", "resumed"
        remedy = "Resume it. Add `--from paused_at` to apply its misfire policy to the missed ticks."
        command = evidence.command("resume")
        if (until_ms := evidence.job.paused_until_ms) is not None:
            remedy = f"It resumes by itself at {instant(until_ms)}. You can also resume it now."
        if by is None and reason is not None and reason.startswith(AUTOMATIC_PAUSE):
            code, by, reason = "paused_on_failure", "its pause_on_failure setting", reason.partition(": ")[2]
            remedy = "Fix the cause of the failures, then resume the job."
    message = f"{what}{f' by {by}' if by else ''} at {instant(period.since_ms)}{f' ({reason})' if reason else ''}."
    if period.until_ms is not None:
        return Finding(
            code=code, severity="warning", message=f"{message} It was {ended} at {instant(period.until_ms)}."
        )
    is_error = code in ("quarantined", "paused_on_failure")
    return Finding(
        code=code, severity="error" if is_error else "warning", message=message, remedy=remedy, commands=[command]
    )
