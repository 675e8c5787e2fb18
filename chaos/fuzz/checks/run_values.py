"""Check the `${run:previous_success_due_at}` that targets received against the history and the documented rule."""

import json
import re
from collections.abc import Iterator

from chaos.fuzz.model import PROMPT_MS, Finding, JobModel, Model, Span
from chaos.fuzz.scenario import Json, second
from chaos.fuzz.target import Call
from executor.base.interface import OutcomeKind
from node.base.clock import rfc3339, unix_ms

_RECEIVED = re.compile(r"after=(\d[\d:.T-]+Z)")
"""The value in the text that definitions.py generates."""
_BACKFILL = re.compile(r"\w+-\w+-n?b")
TICK_GAP_MAX_MS = 120_000
"""A bound on the time between two ticks of the fuzzer's schedules."""


def with_run_values(target: Json, job: JobModel, call: Call) -> Json:
    """Return a definition's target with the values of a call. The previous success is checked separately."""
    seen = call.assignment
    values = {
        "id": seen.run_id,
        "attempt": str(seen.attempt),
        "fence_token": str(seen.fence_token),
        "due_at": job.runs.get(seen.run_id, {}).get("due_at", seen.due_at),
        "previous_success_due_at": rfc3339(_received_ms(call) or 0),
    }
    text = re.sub(r"(\$?)(\$\{run:(\w+)\})", lambda at: at[2] if at[1] else values[at[3]], json.dumps(target))
    return dict(json.loads(text))


def check_previous_successes(model: Model) -> Iterator[Finding]:
    """Yield a finding for each value that leaves a gap, ignores a success, or changes between attempts."""
    trials = {
        one.response["run_id"]
        for one in model.exchanges
        if one.status < 300 and one.path.partition("?")[0].endswith(":run") and (one.body or {}).get("args") is not None
    }
    for job in model.jobs.values():
        calls = [one for one in model.calls if one.assignment.job_id == job.job_id and _received_ms(one) is not None]
        counted = [one for one in calls if _origin_id(one) not in trials and not _BACKFILL.match(one.assignment.run_id)]
        first: dict[str, Call] = {}
        for call in calls:
            earlier = first.setdefault(call.assignment.run_id, call)
            if earlier is not call:
                error = None if _received_ms(call) == _received_ms(earlier) else "differs from its first attempt's"
            elif _BACKFILL.match(call.assignment.run_id):
                error = _backfill_error(job, call)
            else:
                error = _error(model, job, call, [one for one in counted if _scope(one) == _scope(call)])
            if error is not None:
                detail = f"the call at {second(call.at_ms)} on {call.node} got {rfc3339(_received_ms(call) or 0)}"
                yield Finding("previous-success", f"job {job.name}: {detail}, which {error}")


def _error(model: Model, job: JobModel, call: Call, others: list[Call]) -> str | None:
    received_ms, due_ms = _received_ms(call) or 0, _due_ms(call)
    possible = [
        _due_ms(one)
        for one in others
        if one is not call
        and one.at_ms <= call.at_ms
        and one.outcome in (OutcomeKind.SUCCEEDED, OutcomeKind.ACCEPTED)
        and _run(job, one).get("state") not in ("dead", "cancelled", "skipped")
    ]
    reported = [_due_ms(one) for one in others if model.requested(f"/v1/runs/{one.assignment.run_id}:complete")]
    if received_ms not in {0, *_given_positions(model, job), *(min(at_ms, due_ms) for at_ms in (*possible, *reported))}:
        return "is not the due time of a successful run, and may leave a gap"
    unused = [one for one in job.revisions if "previous_success" not in json.dumps(one["target"])]
    release_ms = unix_ms(_run(job, call).get("release_at", call.assignment.due_at))
    settled_ms = min(release_ms, call.at_ms) - PROMPT_MS
    if call.assignment.attempt > 1 or model.has_fault(settled_ms, call.at_ms):
        return None
    for one in others:
        run = _run(job, one)
        is_settled = run.get("state") == "succeeded" and unix_ms(run["finished_at"]) < settled_ms
        if any(Span(old.started.first_ms, old.ended.last_ms).meets(one.at_ms, call.at_ms) for old in unused):
            continue
        if is_settled and received_ms < min(_due_ms(one), due_ms) and not model.has_fault(one.at_ms, settled_ms):
            return f"ignores the success of {run['run_id']}"
    return None


def _given_positions(model: Model, job: JobModel) -> set[int]:
    """Return the values with which a request tried to create a job of this name."""
    bodies = [one.body for one in model.exchanges if isinstance(one.body, dict) and one.body.get("name") == job.name]
    return {unix_ms(body["previous_success_due_at"]) for body in bodies if body.get("previous_success_due_at")}


def _backfill_error(job: JobModel, call: Call) -> str | None:
    due_ms = _due_ms(call)
    allowed = {max(one.ticks(due_ms - TICK_GAP_MAX_MS, due_ms - 1), default=0) for one in job.revisions}
    may_be_earlier = len(job.revisions) > 1 or any(job.ever("exclude_calendars"))
    received_ms = _received_ms(call) or 0
    return None if received_ms in allowed or (may_be_earlier and received_ms < min(allowed)) else "is no previous tick"


def _received_ms(call: Call) -> int | None:
    found = _RECEIVED.search(json.dumps(call.assignment.target))
    return None if found is None else unix_ms(found[1])


def _due_ms(call: Call) -> int:
    return unix_ms(call.assignment.due_at)


def _run(job: JobModel, call: Call) -> Json:
    return job.runs.get(call.assignment.run_id, {})


def _scope(call: Call) -> str | None:
    """Return the node of a node run, which counts only the successes on that node."""
    return call.node if re.match(r"\w+-\w+-n", call.assignment.run_id) else None


def _origin_id(call: Call) -> str:
    """Return the ID of the call's run or, for a node run of a manual run, its parent's."""
    return re.sub(r"-n(m\w+)_\w+$", r"-\1", call.assignment.run_id)
