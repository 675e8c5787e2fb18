"""The History of a scenario, in the form that the simulator and the live harness record."""

import re
from collections.abc import Iterator

import msgspec

from chaos.fuzz.cluster import NAMES, MemoryCluster
from chaos.fuzz.model import RECOVERY_MS, Exchange, Model, Span
from chaos.fuzz.scenario import EPOCH_MS, Json
from chaos.fuzz.target import Call
from chaos.history import events as h
from chaos.recording.replica_state import runs_of
from statemachine.model.job_spec import JobRequest

_CANCEL = re.compile(r"/v1/(?:runs|backfills)/([\w-]+):cancel")
_STATUSES = {"crashed": 502, "busy": 503, "stalled": 504, "broken": 502}


def history_of(cluster: MemoryCluster, model: Model) -> h.History:
    """Return what happened until the client's last read of the runs."""
    faults = (
        h.Fault(at_s=seconds(first), until_s=seconds(last - RECOVERY_MS), description="stop")
        for first, last in model.faults
    )
    return h.History(
        operations=[*model.operations, *_cancellations(model.exchanges)],
        truth=list(cluster.truth.truth),
        calls=[_call(call) for call in model.calls],
        call_ends=[_call_end(call) for call in model.calls if call.outcome is not None],
        faults=list(faults),
        outages=list(cluster.outages),
        quarantines=[
            h.Quarantined(job_id=job.job_id, from_s=seconds(first_ms), until_s=seconds(last_ms))
            for job in model.jobs.values()
            for first_ms, last_ms in job.quarantines
        ],
        states=[_final_state(cluster, model)],
        healed_s=seconds(model.end_ms),
        leader_agreed_s=None,
        end_s=seconds(model.end_ms),
        epoch_ms=EPOCH_MS,
        workers=list(model.workers),
        tags={node: {"host": node} for node in NAMES}
        | {node: {"host": node.rpartition("/")[2], **token.tags} for node, token in model.workers.items()},
        disabled_types=model.disabled_types,
        unlisted_s={run_id: seconds(at_ms) for job in model.jobs.values() for run_id, at_ms in job.unlisted_ms.items()},
        commit_s=2 * cluster.latency_max_s,
    )


def seconds(at_ms: float) -> float:
    """Convert Unix milliseconds to a second of the scenario."""
    return (at_ms - EPOCH_MS) / 1000


def operation(kind: h.OperationKind, subject: str, body: Json, when: Span) -> h.Operation:
    """Return the operation of a request that succeeded."""
    return h.Operation(
        kind=kind,
        node="",
        invoked_s=seconds(when.first_ms),
        ended_s=seconds(when.last_ms + 1),
        result="ok",
        subject=subject,
        definition=_progress(body) if kind == "create" else None,
        value=body.get("from", "now") if kind == "resume" else None,
        overlap_policy=body.get("overlap_policy"),
    )


def _progress(body: Json) -> JobRequest:
    """Return the fields of a create that the log does not show. The client has verified the others."""
    fields = {name: body[name] for name in ("runs_used", "finished") if name in body}
    return msgspec.convert({"name": "job", "target": {"type": "noop"}} | fields, JobRequest)


def _cancellations(exchanges: list[Exchange]) -> Iterator[h.Operation]:
    for exchange in exchanges:
        if exchange.status < 300 and (found := _CANCEL.fullmatch(exchange.path)):
            yield operation("cancel", found[1], {}, exchange.when)


def _call(call: Call) -> h.TargetCall:
    seen = call.assignment
    return h.TargetCall(
        at_s=seconds(call.at_ms),
        node=call.node,
        run_id=seen.run_id,
        job_id=seen.job_id,
        attempt=seen.attempt,
        token=seen.fence_token,
    )


def _call_end(call: Call) -> h.TargetCallEnd:
    return h.TargetCallEnd(
        at_s=seconds(call.at_ms + call.duration_ms),
        node=call.node,
        run_id=call.assignment.run_id,
        token=call.assignment.fence_token,
        outcome=str(call.outcome),
        refuses_retry=call.refuses_retry,
        status=429 if call.is_rate_limited else _STATUSES.get(call.refusal or ""),
        retry_after_s=call.retry_after_s,
    )


def _final_state(cluster: MemoryCluster, model: Model) -> h.FinalState:
    """Return the client's jobs and their runs, including those that were archived or pruned."""
    log = cluster.truth
    runs = {entry.run.run_id: entry.run for entry in log.truth if isinstance(entry, h.Archived)}
    with cluster.read_view() as view:
        jobs = {job_id: job for job_id in model.jobs if (job := view.job(job_id)) is not None}
        runs |= {run.run_id: run for job_id in model.jobs for run in runs_of(view, job_id)}
    state = h.FinalState(node="log", applied_index=cluster.index, digest="", jobs=jobs, next_ms={}, runs=runs)
    return log.pruned_records.restore_into(state, [entry.run_id for entry in log.truth if isinstance(entry, h.Pruned)])
