"""A hostile team does not affect other teams or the cluster. See workload_hostile.py for the workload.

Timing is judged only in fault-free windows: before the first injected fault, and after the recovery.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from http import HTTPStatus

from chaos.checkers.check_lateness import RECOVERED_S
from chaos.history.events import BYSTANDER_TEAM, HOSTILE_TEAM, History, Operation, SessionOver, Violation
from chaos.history.queries import first_deliveries
from chaos.history.tick_oracle import ticks_of

ON_TIME_S = 2.0
RSS_BYTES_MAX = 512 * 1024 * 1024


def bystander_ticks_are_on_time(history: History) -> Iterator[Violation]:
    """Outside injected faults, every tick of the well-behaved team reaches its target within two seconds."""
    arrived_ms = {
        (call.job_id, round(datetime.fromisoformat(call.due_at).timestamp() * 1000)): history.wall_ms(call.at_s)
        for call in first_deliveries(history)
        if call.due_at is not None
    }
    for job_id, due_ms in bystander_ticks(history):
        at_ms = arrived_ms.get((job_id, due_ms))
        if at_ms is None or at_ms - due_ms > ON_TIME_S * 1000:
            outcome = "never arrived" if at_ms is None else f"arrived {(at_ms - due_ms) / 1000:.1f} s late"
            what = f"job {job_id}: the tick due at {(due_ms - history.epoch_ms) / 1000:.1f} s {outcome}"
            yield Violation(promise="isolation", what=what)


def bystander_ticks(history: History) -> list[tuple[str, int]]:
    """Return (job id, due time in Unix ms) of the ticks to judge, computed from the requested schedules."""
    return [
        (create.subject, due_ms)
        for create in history.operations
        if create.subject and create.draft is not None and create.draft.team == BYSTANDER_TEAM
        for from_s, until_s in _fault_free(history)
        for due_ms in sorted(
            ticks_of(
                (str(create.draft.schedule),),
                "UTC",
                history.wall_ms(max(from_s, create.ended_s + 1.0)),  # the node's clock picks the first tick
                history.wall_ms(until_s - ON_TIME_S),
            )
        )
    ]


def bystander_requests_succeed(history: History) -> Iterator[Violation]:
    """Outside injected faults, requests of the well-behaved team and of an admin succeed at the first try, within two
    seconds."""
    for one in bystander_requests(history):
        took_s = one.ended_s - one.invoked_s
        if one.answer != "ok" or one.tries > 1 or took_s > ON_TIME_S:
            what = f"{one.client}: {one.kind} at {one.invoked_s:.1f} s took {took_s:.1f} s and {one.tries} tries"
            yield Violation(promise="isolation", what=f"{what} ({one.answer}) {one.detail}".strip())


def bystander_requests(history: History) -> list[Operation]:
    """Return the requests of others that were sent during the attack, in a fault-free window."""
    began_s = _attack_began_s(history)
    return [
        one
        for one in history.operations
        if one.client != HOSTILE_TEAM
        and any(max(from_s, began_s) <= one.invoked_s < until_s - ON_TIME_S for from_s, until_s in _fault_free(history))
    ]


def attacks_harm_no_node(history: History) -> Iterator[Violation]:
    """Under attack no session lapses outside injected faults, no request gets a 500, and no process exceeds 512 MiB."""
    began_s = _attack_began_s(history)
    for entry in history.truth:
        if isinstance(entry, SessionOver) and any(
            max(from_s, began_s) <= entry.at_s < until_s for from_s, until_s in _fault_free(history)
        ):
            yield Violation(promise="isolation", what=f"the session of {entry.node} ended at {entry.at_s:.1f} s")
    for one in history.operations:
        if one.client == HOSTILE_TEAM and one.refusal == HTTPStatus.INTERNAL_SERVER_ERROR:
            yield Violation(promise="isolation", what=f"attack {one.name} caused an internal error: {one.detail}")
    for sample in history.samples:
        if sample.at_s >= began_s and sample.rss_bytes > RSS_BYTES_MAX:
            what = f"the {sample.process} process of {sample.node} used {sample.rss_bytes >> 20} MiB"
            yield Violation(promise="isolation", what=what)


def valid_floods_are_accepted(history: History) -> Iterator[Violation]:
    """The hostile team's valid jobs are accepted, and some of them run: a refused attack proves nothing."""
    floods = [one for one in history.operations if one.kind == "flood"]
    for name, detail in {one.name: one.detail for one in floods if one.refusal in range(400, 500)}.items():
        yield Violation(promise="isolation", what=f"a valid job of attack {name} was refused: {detail}")
    job_ids = {one.subject for one in floods}
    if floods and not any(call.job_id in job_ids for call in history.effects):
        yield Violation(promise="isolation", what="no job of the hostile team ever ran")


def _attack_began_s(history: History) -> float:
    return min((one.invoked_s for one in history.operations if one.client == HOSTILE_TEAM), default=float("inf"))


def _fault_free(history: History) -> list[tuple[float, float]]:
    if not history.faults:
        return [(0.0, history.end_s)]
    return [(0.0, min(fault.at_s for fault in history.faults)), (history.healed_s + RECOVERED_S, history.end_s)]
