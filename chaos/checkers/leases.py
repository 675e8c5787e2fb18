"""Checkers for attempt leases: a started attempt survives routine events, and is dead before it is redelivered."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.cluster import KILL_NOTICE_S, RESUME_KILL_S
from chaos.history.events import Claimed, Completed, Detached, Finished, History, LeaseExpired, Violation
from chaos.history.queries import latest_state, leased_claims, redriven_runs
from statemachine.model.records import RunState

RUN_TIMEOUT = "run_timeout"


def lost_leases_kill_attempts(history: History) -> Iterator[Violation]:
    """Check that an attempt with a lease has stopped by the time the cluster gives it up.

    An HTTP call is exempt if its node was killed, or until its suspended node resumes. Commands never are.
    """
    given_up, leased = _given_up(history), leased_claims(history)
    ends = {(end.run_id, end.token, end.node): end.at_s for end in history.call_ends}
    for call in history.calls:
        deadline_s = given_up.get((call.run_id, call.token))
        if deadline_s is None or (call.run_id, call.token) not in leased:
            continue
        ended_s = ends.get((call.run_id, call.token, call.node), history.end_s)
        resumed_s = None if call.supervised else history.outage_end_s(call.node, deadline_s)
        limit_s = deadline_s + KILL_NOTICE_S if resumed_s is None else resumed_s + RESUME_KILL_S
        if ended_s > limit_s and (call.supervised or not history.went_down(call.node, call.at_s, ended_s)):
            message = f"{call.node} ran {call.run_id} until {ended_s:.3f}, but its lease ended at {deadline_s:.3f}"
            yield Violation("lease-safety", message)


def _given_up(history: History) -> dict[tuple[str, int], float]:
    """Map (run ID, token) to the time at which the claim ended without a result, or the run was claimed again."""
    times: dict[tuple[str, int], float] = {}
    open_claims: dict[str, Claimed] = {}
    for entry in history.truth:
        match entry:
            case Claimed():
                if (earlier := open_claims.get(entry.run_id)) is not None:
                    times.setdefault((entry.run_id, earlier.token), entry.at_s)
                open_claims[entry.run_id] = entry
            case LeaseExpired() if entry.run_id in open_claims and open_claims[entry.run_id].node == entry.node:
                times.setdefault((entry.run_id, open_claims[entry.run_id].token), entry.at_s)
            case Finished(code="ok", outcome="lost") if entry.at_s is not None:
                times.setdefault((entry.run_id, entry.token), entry.at_s)
            case Detached(code="ok") | Completed(code="ok"):  # The target owns the attempt now.
                if entry.run_id in open_claims and open_claims[entry.run_id].token == entry.token:
                    del open_claims[entry.run_id]
    return times


def commands_survive(history: History) -> Iterator[Violation]:
    """Check that a restart or a lost session never kills a command: only a stop request or its lease does."""
    runs, redriven = latest_state(history).runs, redriven_runs(history)
    supervised = {(call.run_id, call.token) for call in history.calls if call.supervised}
    for end in history.call_ends:
        run = runs.get(end.run_id)
        if end.outcome != "killed" or (end.run_id, end.token) not in supervised or run is None:
            continue
        is_stopped = run.stop is not None or run.state is RunState.CANCELLED or run.reason == RUN_TIMEOUT
        if not (is_stopped or end.run_id in redriven):
            yield Violation("at-least-once", f"{end.node} killed the command of {end.run_id} at {end.at_s:.3f}")
