"""Say what has been done about ticks that were skipped or cancelled, and advise only on what is left."""

from dataclasses import replace
from itertools import islice, takewhile

from node.base.wording import plural
from node.explain.evidence import Evidence
from node.interface.explanations import Finding
from node.policy.make_up import MakeUp
from statemachine.model.records import Run, RunKind, RunState, TickSpan
from statemachine.queries.read_view import ReadView
from statemachine.runs.lifecycle import reason_code

SKIPS_JOINED_MAX = 200
"""Records read on each side of a skip, to find the consecutive skips."""


def may_be_made_up(run: Run) -> bool:
    return run.state in (RunState.SKIPPED, RunState.CANCELLED)


def own_span(run: Run) -> TickSpan:
    return TickSpan(run.due_ms, run.last_tick_ms)


def span_with_neighbours(view: ReadView, run: Run) -> TickSpan:
    """Return the ticks of a record, and of the records next to it that were skipped for the same reason."""
    if run.kind is not RunKind.SCHEDULED or run.state is not RunState.SKIPPED or view.run(run.run_id) is None:
        return own_span(run)

    def is_alike(other: Run | None) -> bool:
        is_skipped = other is not None and other.state is RunState.SKIPPED
        return is_skipped and other is not None and reason_code(other.reason or "") == reason_code(run.reason or "")

    index, alike = view.tick_index(), [run]
    for records in (index.records_until(run.job_id, run.due_ms - 1), index.records_after(run.job_id, run.due_ms)):
        alike += filter(None, takewhile(is_alike, (record.run for record in islice(records, SKIPS_JOINED_MAX))))
    return TickSpan(min(one.due_ms for one in alike), max(one.last_tick_ms for one in alike))


def with_make_up(evidence: Evidence, run: Run, finding: Finding) -> list[Finding]:
    """Add the commands that do a run's work to the finding that says why it did not, and name what has done it."""
    found = evidence.make_ups.get(run.run_id, MakeUp())
    is_still_to_run = evidence.job.run_at_ms is not None and evidence.has_work_left
    if found.commands and not (finding.commands or is_still_to_run):
        finding = replace(finding, remedy=_remedy(run, finding, found), commands=found.commands)
    made_up = _made_up(found)
    return [finding] if made_up is None else [finding, made_up]


def _remedy(run: Run, finding: Finding, found: MakeUp) -> str:
    sentences = [finding.remedy]
    failed = next((one for one in found.failed if one.run_id != run.run_id), None)
    if failed is not None:
        sentences.append(f"The {failed.kind} run {failed.run_id} did not make up for it: it is {failed.state}.")
    sentences.append(f"If the work is still needed, run {'the rest' if found.runs else 'it'} now.")
    if run.kind is RunKind.NODE:
        sentences.append("That runs it on every matching node.")
    return " ".join(filter(None, sentences))


def _made_up(found: MakeUp) -> Finding | None:
    work = "part of the work" if found.commands else "the work"
    running = next((one for one in found.backfills if one.state == "running"), None)
    if found.runs:
        run = next((one for one in found.runs if one.state is not RunState.SUCCEEDED), found.runs[0])
        verb = "did" if run.state is RunState.SUCCEEDED else "is doing"
        others = f", with {plural(len(found.runs) - 1, 'other run')}" if found.runs[1:] else ""
        message = f"The {run.kind} run {run.run_id} {verb} {work}{others}."
        if verb == "did" and running is not None and running.next_ms is not None:
            message = f"Backfill {running.backfill_id} is doing {work}. Its run {run.run_id} has succeeded."
        return Finding(code="made_up", severity="info", message=message, run_id=run.run_id)
    if running is not None and running.next_ms is not None:
        return Finding(code="made_up", severity="info", message=f"Backfill {running.backfill_id} will do {work}.")
    if found.backfills and not found.failed:
        message = f"Backfill {found.backfills[-1].backfill_id} covered {work}. Its runs are no longer kept."
        return Finding(code="made_up", severity="info", message=message)
    return None
