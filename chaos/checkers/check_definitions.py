"""I2, I5: the cluster stores the definitions that clients sent, and drops a run only for a reason they asked for.

Many checkers read a job's policy from the final state. That is sound only because it is compared with the request here.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

import msgspec

from chaos.checkers.backfills import backfill_of
from chaos.history.events import History, Operation, Violation
from chaos.history.queries import latest_state, requested_definitions, requested_retries
from node.interface import Job, JobDraft, Run, RunState

_DEFAULTED = ("tz", "misfire_policy")
"""The server chooses these when the request leaves them out."""


def stored_jobs_match_requests(history: History) -> Iterator[Violation]:
    """I5: every stored job equals, field by field, the last acknowledged definition or one whose outcome is unknown."""
    jobs = latest_state(history).jobs
    for job_id, drafts in requested_definitions(history, current=True).items():
        if job_id in jobs and (fields := min((_differences(jobs[job_id], draft) for draft in drafts), key=len)):
            yield Violation(promise="I5", what=f"job {job_id} differs from its request in {', '.join(fields)}")


def _differences(job: Job, draft: JobDraft) -> list[str]:
    expected: dict[str, Any] = msgspec.structs.asdict(draft) | {
        "max_retries": requested_retries(draft),
        "args": msgspec.json.encode(draft.args),
        "expressions": (draft.schedule,) if isinstance(draft.schedule, str) else tuple(draft.schedule or ()),
        "exclude_calendars": tuple(draft.exclude_calendars),
    }
    for name in ("run_at", "starts_at", "ends_at"):
        expected[f"{name}_ms"] = expected[name] and round(datetime.fromisoformat(expected[name]).timestamp() * 1000)
    return [
        name
        for name, value in expected.items()
        if getattr(job, name, value) != value and not (value is None and name in _DEFAULTED)
    ]


def dropped_runs_have_a_cause(history: History) -> Iterator[Violation]:
    """I2: a run is skipped or cancelled only for a reason that its job's definition or a client's request allows."""
    requested = requested_definitions(history)
    operations = [one for one in history.operations if one.answer != "fail" and one.seen is None]
    for run in latest_state(history).runs.values():
        if run.state not in (RunState.SKIPPED, RunState.CANCELLED) or run.job_id not in requested:
            continue
        subjects = (run.job_id, run.run_id, backfill_of(run.run_id) or run.run_id)
        relevant = [one for one in operations if one.subject in subjects or one.job_id == run.job_id]
        if not _has_cause(run, requested[run.job_id], relevant):
            what = f"run {run.run_id} is {run.state.value} ({run.reason}), which no definition or request allows"
            yield Violation(promise="I2", what=what)


def _has_cause(run: Run, drafts: Sequence[JobDraft], operations: Sequence[Operation]) -> bool:
    kinds = {one.kind for one in operations}
    policies = {one.overlap_policy for one in operations} | {draft.overlap_policy for draft in drafts}
    if run.state is RunState.CANCELLED:
        return bool(kinds & {"cancel", "cancel_backfill", "delete"}) or "replace" in policies
    paused = "pause" in kinds or any(draft.pause_on_failure for draft in drafts)
    causes = {
        "misfire": True,  # judged by check_clocks.py and check_catch_up.py
        "overlap": bool(policies - {None, "allow"}) or any(draft.max_concurrent for draft in drafts),
        "deadline": any(draft.start_deadline_s for draft in drafts),
        "calendar": any(draft.exclude_calendars for draft in drafts),
        "paused": paused,
        "superseded": paused or bool(kinds & {"update", "delete"}),
    }
    return causes.get((run.reason or "").partition(":")[0], False)
