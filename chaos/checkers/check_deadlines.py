"""I4: nothing rests past its deadline, and nothing begins after it."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.history.events import Claimed, Finished, History, Violation
from chaos.history.queries import first_deliveries, jobs_with_constant
from node.interface import FINAL_STATES

ENFORCED_S = 15.0
"""So long after a deadline, or after the healing, somebody has enforced it: the cluster's clock lags a little, and the
attempt that is under way must be killed."""
CLOCKS_S = 12.0
"""What it is judged by may be behind a right clock by so much: the cluster's clock, and that of a node which is no more
than 10 s off and comes back after an outage before it has heard the others."""


def deadlines_are_enforced(history: History) -> Iterator[Violation]:
    """I4: no run that has not begun by its deadline, or takes longer than it may, is left as it is."""
    called = {call.run_id for call in history.effects}
    for state in history.states:
        for run in state.runs.values():
            begun = run.end_by_ms is not None or run.run_id in called or run.node is not None
            deadline_ms = run.end_by_ms if begun else run.start_by_ms
            if run.state in FINAL_STATES or deadline_ms is None:
                continue
            since_ms = max(deadline_ms, history.wall_ms(history.healed_s))
            rests_s = (history.wall_ms(history.end_s) - since_ms) / 1000
            if rests_s > ENFORCED_S:
                what = f"{state.node}: run {run.run_id} is {run.state.value} {rests_s:.0f} s after its deadline"
                yield Violation(promise="I4", what=what)


def nothing_begins_too_late(history: History) -> Iterator[Violation]:
    """I4: no run reaches its target for the first time after its job's `start_deadline_s`, under whatever token. Where
    no call was recorded, a first claim that led to a result stands in for it."""
    allowed_s = {job.job_id: job.start_deadline_s for job in jobs_with_constant(history, "start_deadline_s")}
    finished = {(one.run_id, one.token) for one in history.truth if isinstance(one, Finished) and one.code == "ok"}
    delivered_s = {(call.run_id, call.token): call.at_s for call in first_deliveries(history)}
    for entry in history.truth:
        if isinstance(entry, Claimed) and (deadline_s := allowed_s.get(entry.job_id)) is not None:
            key = entry.run_id, entry.token
            begun_s = delivered_s.get(key, entry.at_s if entry.token == 1 and key in finished else None)
            if begun_s is None:
                continue
            late_s = (history.wall_ms(begun_s) - entry.release_ms) / 1000 - deadline_s
            if late_s > CLOCKS_S:
                what = f"run {entry.run_id} began {late_s:.1f} s after it had to have begun"
                yield Violation(promise="I4", what=what)
