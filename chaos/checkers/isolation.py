"""Checkers for the hostile-tenant workload in `chaos.workload.hostile`.

Timing is checked only in fault-free windows: before the first fault, and after recovery.
"""

from collections.abc import Iterator
from http import HTTPStatus

from chaos.history.allowances import Allowance
from chaos.history.conditions import RECOVERED_S
from chaos.history.events import (
    BYSTANDER_GROUP,
    BYSTANDER_TEAM,
    HOSTILE_TEAM,
    History,
    Operation,
    SessionEnded,
    Violation,
)
from chaos.history.queries import first_deliveries
from chaos.history.tick_oracle import ticks_of
from node.base.clock import unix_ms

ON_TIME_S = Allowance(2.0)
RSS_BYTES_MAX = Allowance(512 * 1024 * 1024)


def bystander_ticks_are_on_time(history: History) -> Iterator[Violation]:
    """Check that in fault-free periods, every tick of the well-behaved team or group reaches its target within 2 s."""
    arrived_ms = {
        (call.job_id, unix_ms(call.due_at)): history.wall_ms(call.at_s)
        for call in first_deliveries(history)
        if call.due_at is not None
    }
    for job_id, due_ms in bystander_ticks(history):
        at_ms = arrived_ms.get((job_id, due_ms))
        if at_ms is None or at_ms - due_ms > ON_TIME_S * 1000:
            outcome = "never arrived" if at_ms is None else f"arrived {(at_ms - due_ms) / 1000:.1f} s late"
            message = f"job {job_id}: the tick due at {(due_ms - history.epoch_ms) / 1000:.1f} s {outcome}"
            yield Violation("tenant-isolation", message)


def bystander_ticks(history: History) -> list[tuple[str, int]]:
    """Return the (job ID, due time in Unix ms) of each tick to check, computed from the requested schedules."""
    return [
        (create.subject, due_ms)
        for create in history.operations
        if create.subject and create.definition is not None
        if create.definition.team == BYSTANDER_TEAM or create.definition.group == BYSTANDER_GROUP
        for from_s, until_s in _fault_free(history)
        for due_ms in sorted(
            ticks_of(
                (str(create.definition.schedule),),
                "UTC",
                history.wall_ms(max(from_s, create.ended_s + 1.0)),  # the node's clock picks the first tick
                history.wall_ms(until_s - ON_TIME_S),
            )
        )
    ]


def bystander_requests_succeed(history: History) -> Iterator[Violation]:
    """Check that in fault-free periods, non-hostile requests succeed on the first try within 2 s."""
    for op in bystander_requests(history):
        took_s = op.ended_s - op.invoked_s
        if op.result != "ok" or op.tries > 1 or took_s > ON_TIME_S:
            message = f"{op.client}: {op.kind} at {op.invoked_s:.1f} s took {took_s:.1f} s and {op.tries} tries"
            yield Violation("tenant-isolation", f"{message} ({op.result}) {op.detail}".strip())


def bystander_requests(history: History) -> list[Operation]:
    """Return the non-hostile requests that were sent during the attack, in a fault-free period."""
    started_s = _attack_started_s(history)
    return [
        op
        for op in history.operations
        if op.client != HOSTILE_TEAM
        and any(
            max(from_s, started_s) <= op.invoked_s < until_s - ON_TIME_S for from_s, until_s in _fault_free(history)
        )
    ]


def attacks_harm_no_node(history: History) -> Iterator[Violation]:
    """Check that no session ends in a fault-free period, no attack gets a 500, and no process exceeds 512 MiB."""
    started_s = _attack_started_s(history)
    for entry in history.truth:
        if isinstance(entry, SessionEnded) and any(
            max(from_s, started_s) <= entry.at_s < until_s for from_s, until_s in _fault_free(history)
        ):
            yield Violation("tenant-isolation", f"the session of {entry.node} ended at {entry.at_s:.1f} s")
    for op in history.operations:
        if op.client == HOSTILE_TEAM and op.error_status == HTTPStatus.INTERNAL_SERVER_ERROR:
            yield Violation("tenant-isolation", f"attack {op.name} caused an internal error: {op.detail}")
    for sample in history.samples:
        if sample.at_s >= started_s and sample.rss_bytes > RSS_BYTES_MAX:
            message = f"the {sample.process} process of {sample.node} used {sample.rss_bytes >> 20} MiB"
            yield Violation("tenant-isolation", message)


def valid_floods_are_accepted(history: History) -> Iterator[Violation]:
    """Check that the hostile team's valid jobs are accepted and some run; otherwise isolation was not tested."""
    floods = [op for op in history.operations if op.kind == "flood"]
    for name, detail in {op.name: op.detail for op in floods if op.error_status in range(400, 500)}.items():
        yield Violation("tenant-isolation", f"a valid job of attack {name} was rejected: {detail}")
    job_ids = {op.subject for op in floods}
    if floods and not any(call.job_id in job_ids for call in history.calls):
        yield Violation("tenant-isolation", "no job of the hostile team ever ran")


def _attack_started_s(history: History) -> float:
    return min((op.invoked_s for op in history.operations if op.client == HOSTILE_TEAM), default=float("inf"))


def _fault_free(history: History) -> list[tuple[float, float]]:
    faults_s = [*(fault.at_s for fault in history.faults), *(one.from_s for one in history.outages if one.is_by_target)]
    if not faults_s:
        return [(0.0, history.end_s)]
    return [(0.0, min(faults_s)), (history.healed_s + RECOVERED_S, history.end_s)]
