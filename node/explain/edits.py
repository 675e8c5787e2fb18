"""The finding that a job's failures began with an edit."""

from collections.abc import Iterator, Sequence

from node.base.clock import instant
from node.explain.evidence import Evidence
from node.interface.edits import changed_fields, edits_in
from node.interface.explanations import Finding
from statemachine.model.records import AttemptOutcome, Job, Run, RunState
from statemachine.queries.read_view import ReadView

_HARMLESS_FIELDS = {"description", "runbook_url", "labels", "notify", "keep_runs", "keep_days"}
"""No attempt depends on these."""
_FAILURES = (AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT)


def _suspect_fields(before: Job, job: Job) -> list[str]:
    return [name for name in changed_fields(before, job) if name not in _HARMLESS_FIELDS]


def edits_since(view: ReadView, success: Run) -> list[tuple[Job, Job]]:
    """Return the versions before and after each edit that may have broken the job since a run, oldest first."""
    history = view.job_history(success.job_id)
    if history is None or history.versions[0].version > success.job_version:
        return []
    edits = edits_in(history.versions)
    return [(old, new) for old, new in edits if new.version > success.job_version and _suspect_fields(old, new)]


def began_with_edit(evidence: Evidence, edits: Sequence[tuple[Job, Job]], earlier: Sequence[Run]) -> Iterator[Finding]:
    """Name the first of a failing job's `edits_since` its last success, unless it was already failing by then.

    `earlier` are the last runs that were due before that edit.
    """
    if not edits or evidence.job.deleted_ms is not None:
        return
    good, edited = edits[0]
    success_ms = evidence.view.job_stats(good.job_id).last_success_ms or 0
    was_failing = any(run.job_version < edited.version and _has_failed_since(run, success_ms) for run in earlier)
    if was_failing or not _suspect_fields(good, evidence.job):
        return
    author = f" by {edited.updated_by}" if edited.updated_by else ""
    message = (
        f"The failures began after an edit{author} at {instant(edited.updated_ms)} (version {edited.version}), which "
        f"changed {', '.join(_suspect_fields(good, edited))}. The last run before it succeeded."
    )
    if len(edits) > 1:
        message += f" The job has been edited again since, last at {instant(edits[-1][1].updated_ms)}."
    yield Finding(
        code="failing_since_edit",
        severity="error",
        message=message,
        remedy=f"Compare the job with version {good.version}, and roll back if the edit is the cause.",
        commands=[evidence.command(verb, str(good.version)) for verb in ("diff", "rollback")],
    )


def _has_failed_since(run: Run, since_ms: int) -> bool:
    if run.state is RunState.DEAD:
        return (run.finished_ms or 0) >= since_ms
    failures = (attempt for attempt in run.attempts if attempt.outcome in _FAILURES)
    return run.state is not RunState.SUCCEEDED and any((one.finished_ms or 0) >= since_ms for one in failures)
