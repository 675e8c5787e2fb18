"""Checkers for sessions and attempt leases: an attempt survives routine events, and is dead before redelivery."""

from collections.abc import Callable, Iterator

from chaos.checkers.attempts import RUN_TIMEOUT
from chaos.history.events import (
    Claimed,
    Completed,
    Detached,
    Finished,
    History,
    LeaseExpired,
    SessionEnded,
    TargetCall,
    Violation,
)
from chaos.history.queries import Redrives, claims_of, latest_state, leased_claims
from chaos.history.windows import is_preempted_start, outlasts
from statemachine.model.records import RunState


def ended_sessions_start_nothing(history: History) -> Iterator[Violation]:
    """Check that no target is called under a session after any replica has applied the end of that session."""
    session_ends = _session_ends(history)
    claims = claims_of(history)
    for call in history.calls:
        claim = claims.get((call.run_id, call.token))
        ended_s = None if claim is None else session_ends.get((claim.node, claim.session))
        if claim is None or ended_s is None or call.at_s <= ended_s:
            continue
        if not is_preempted_start(history, call, claim.release_ms):
            message = f"started run {call.run_id} at {call.at_s:.3f}, after its session ended at {ended_s:.3f}"
            yield Violation("lease-safety", f"{call.node} {message}")


def ended_sessions_kill_attempts(history: History) -> Iterator[Violation]:
    """Check that a node has killed its attempts by the time its session ends, or on resuming if it was suspended.

    Requests that a killed node had already sent are exempt. `lost_leases_kill_attempts` checks the attempts that have
    their own lease.
    """
    session_ends, claims, leased = _session_ends(history), claims_of(history), leased_claims(history)

    def deadline_s(call: TargetCall) -> float | None:
        claim = claims.get((call.run_id, call.token))
        ended_s = None if claim is None else session_ends.get((claim.node, claim.session))
        return None if ended_s is None or call.at_s > ended_s or (call.run_id, call.token) in leased else ended_s

    return _late_kills(history, deadline_s, "session")


def _late_kills(history: History, deadline_of: Callable[[TargetCall], float | None], what: str) -> Iterator[Violation]:
    """Report the calls that ran past the end of their `what`. A call is exempt if `deadline_of` returns None."""
    ends = {(end.run_id, end.token, end.node): end.at_s for end in history.call_ends}
    for call in history.calls:
        if (deadline_s := deadline_of(call)) is None:
            continue
        ended_s = ends.get((call.run_id, call.token, call.node), history.end_s)
        if outlasts(history, call, ended_s, deadline_s):
            message = f"{call.node} ran {call.run_id} until {ended_s:.3f}, but its {what} ended at {deadline_s:.3f}"
            yield Violation("lease-safety", message)


def _session_ends(history: History) -> dict[tuple[str, int], float]:
    """Map (node, incarnation) to the time at which the session ended."""
    return {(entry.node, entry.incarnation): entry.at_s for entry in history.truth if isinstance(entry, SessionEnded)}


def lost_leases_kill_attempts(history: History) -> Iterator[Violation]:
    """Check that an attempt with a lease has stopped by the time the cluster gives it up.

    An HTTP call is exempt if its node was killed, or until its suspended node resumes. Commands never are.
    """
    leased = leased_claims(history)
    deadlines_s = {claim: at_s for claim, at_s in _given_up(history).items() if claim in leased}
    return _late_kills(history, lambda call: deadlines_s.get((call.run_id, call.token)), "lease")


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
    runs, redrives = latest_state(history).runs, Redrives(history)
    supervised = {(call.run_id, call.token) for call in history.calls if call.supervised}
    for end in history.call_ends:
        run = runs.get(end.run_id)
        if end.outcome != "killed" or (end.run_id, end.token) not in supervised or run is None:
            continue
        run = redrives.of_claim(run, end.token)
        is_stopped = run.stop is not None or run.state is RunState.CANCELLED or run.reason == RUN_TIMEOUT
        if not is_stopped:
            yield Violation("at-least-once", f"{end.node} killed the command of {end.run_id} at {end.at_s:.3f}")
