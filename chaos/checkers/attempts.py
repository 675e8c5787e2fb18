"""Checkers for claims, fencing tokens, attempt results and asynchronous completion."""

from collections.abc import Iterator

from chaos.history.allowances import MAINTENANCE_S
from chaos.history.events import Claimed, Completed, Detached, FinalState, Finished, History, Operation, Violation
from chaos.history.queries import Redrives, accepted_claims, acknowledged, claims_of, is_recorded, latest_state
from chaos.history.windows import clock_lead_s, is_preempted_start
from statemachine.model.records import FINAL_STATES, Attempt, AttemptOutcome, Run, RunState

COMPLETED_STATES = (RunState.SUCCEEDED, RunState.CANCELLED)
"""Valid run states after the target reports success. The run ends cancelled if a cancellation came first."""
RUN_TIMEOUT = "run_timeout"
"""The `reason` of a run that exceeded its `run_timeout_s`."""


def calls_have_claims(history: History) -> Iterator[Violation]:
    """Check that every target call has a claim, and that every claim has at most one call."""
    claims = claims_of(history)
    called: set[tuple[str, int]] = set()
    for call in history.calls:
        key = (call.run_id, call.token)
        claim = claims.get(key)
        if claim is None or (claim.node, claim.attempt) != (call.node, call.attempt):
            message = f"run {call.run_id}: attempt {call.attempt} on {call.node} has no claim with token {call.token}"
            yield Violation("one-run-per-tick", message)
        elif key in called:
            yield Violation("one-run-per-tick", f"run {call.run_id} was started twice with token {call.token}")
        called.add(key)


def tokens_increase(history: History) -> Iterator[Violation]:
    """Check that a run's fencing token rises with each claim, and that only the latest claim's first result counts."""
    last: dict[str, int] = {}
    ended: set[tuple[str, int]] = set()
    for entry in history.truth:
        if isinstance(entry, Claimed):
            if entry.token <= last.get(entry.run_id, 0):
                yield Violation("fencing", f"run {entry.run_id}: token {entry.token} issued after {last[entry.run_id]}")
            last[entry.run_id] = entry.token
        elif isinstance(entry, Finished) and entry.code == "ok":
            key = (entry.run_id, entry.token)
            if entry.token != last.get(entry.run_id):
                message = (
                    f"result accepted with stale token {entry.token}; the current token is {last.get(entry.run_id)}"
                )
                yield Violation("fencing", f"run {entry.run_id}: {message}")
            elif key in ended:
                yield Violation("fencing", f"run {entry.run_id}: two results accepted with token {entry.token}")
            ended.add(key)


def call_tokens_never_decrease(history: History) -> Iterator[Violation]:
    """Check that a target is never called with a lower fencing token than it has already seen for that run.

    A node that was suspended between its lease check and its call is exempt. A target that tracks tokens rejects that
    call.
    """
    releases = {(entry.run_id, entry.token): entry.release_ms for entry in history.truth if isinstance(entry, Claimed)}
    highest: dict[str, int] = {}
    for call in sorted(history.calls, key=lambda item: item.at_s):
        known = highest.get(call.run_id, 0)
        release_ms = releases.get((call.run_id, call.token), 0)
        if call.token < known and not is_preempted_start(history, call, release_ms):
            message = f"run {call.run_id}: {call.node} called with stale token {call.token} after token {known}"
            yield Violation("fencing", message)
        highest[call.run_id] = max(known, call.token)


def stale_completions_are_fenced(history: History) -> Iterator[Violation]:
    """Check that a completion is accepted only with the current token and never contradicts an earlier result.

    An identical repeat is accepted.
    """
    current: dict[str, int] = {}
    outcomes: dict[tuple[str, int], str] = {}
    for entry in history.truth:
        match entry:
            case Claimed(run_id=run_id, token=token):
                current[run_id] = token
            case Finished(code="ok", is_unconfirmed=False):
                outcomes[entry.run_id, entry.token] = "reported by its node"
            case Completed(code="ok", outcome=outcome):
                key = (entry.run_id, entry.token)
                if current.get(entry.run_id) != entry.token and outcomes.get(key) != outcome:
                    message = f"completed with stale token {entry.token}; current is {current.get(entry.run_id)}"
                    yield Violation("fencing", f"run {entry.run_id}: {message}")
                elif outcomes.setdefault(key, outcome) != outcome:
                    message = f"token {entry.token} was completed as {outcome}, but was already {outcomes[key]}"
                    yield Violation("fencing", f"run {entry.run_id}: {message}")


def leases_have_one_holder(history: History) -> Iterator[Violation]:
    """Check that the heartbeats that got an attempt's lease all name the same holder."""
    holders: dict[tuple[str | None, int | None], str] = {}
    for beat in acknowledged(history, "heartbeat"):
        if beat.name and beat.until_ms and holders.setdefault((beat.subject, beat.token), beat.name) != beat.name:
            yield Violation("fencing", f"run {beat.subject}: two holders got the lease of token {beat.token}")


def successes_match_target(history: History) -> Iterator[Violation]:
    """Check that every successful run has a successful response or completion from its target, under the same token."""
    reported = {(end.run_id, end.token) for end in history.call_ends if end.outcome == "succeeded"}
    reported |= {(op.subject or "", op.token or 0) for op in history.operations if op.outcome == "succeeded"}
    for state in history.states:
        for run in state.runs.values():
            if run.state is not RunState.SUCCEEDED or not is_recorded(history, state.jobs.get(run.job_id)):
                continue
            if (run.run_id, run.token) not in reported:
                message = (
                    f"{state.node}: run {run.run_id} succeeded with token {run.token}, but no target reported that"
                )
                yield Violation("at-least-once", message)


def attempts_are_sequential(history: History) -> Iterator[Violation]:
    """Check that attempt numbers start at 1 and have no gaps, and that only the last attempt succeeded.

    So may the last attempt before a redrive: a success that arrives after the run timeout leaves the run dead.
    """
    redrives = Redrives(history)
    for state in history.states:
        for run in state.runs.values():
            problem = _attempts_problem(run, redrives.deaths(run))
            if problem is not None:
                yield Violation("at-least-once", f"{state.node}: run {run.run_id} {problem}")


def _attempts_problem(run: Run, deaths: list[Run]) -> str | None:
    numbers = [attempt.attempt for attempt in run.attempts]
    if numbers != list(range(1, len(numbers) + 1)):
        return f"has attempts {numbers}"
    too_late = {len(dead.attempts) for dead in deaths}
    if any(one.outcome is AttemptOutcome.SUCCEEDED and one.attempt not in too_late for one in run.attempts[:-1]):
        return "was retried after a success"
    if run.state is RunState.SUCCEEDED and run.attempts[-1:] and run.attempts[-1].outcome != AttemptOutcome.SUCCEEDED:
        return "succeeded, but its last attempt did not"
    return None


def completions_are_durable(history: History) -> Iterator[Violation]:
    """Check that an acknowledged completion is recorded as the result of its attempt.

    Only the most advanced replica is examined, because the others may be an entry behind when the test ends.
    """
    state, redrives = latest_state(history), Redrives(history)
    for operation in acknowledged(history, "complete"):
        latest_s = operation.ended_s + clock_lead_s(history, operation.ended_s)
        problem = _completion_problem(state, redrives, operation, history.wall_ms(latest_s))
        if problem is not None:
            message = (
                f"{state.node}: run {operation.subject} {problem} (completion acknowledged at {operation.ended_s:.3f})"
            )
            yield Violation("at-least-once", message)


def _completion_problem(
    state: FinalState, redrives: Redrives, completion: Operation, acknowledged_ms: int
) -> str | None:
    run = state.runs.get(completion.subject or "")
    if run is None:
        return "does not exist"
    if not any(_matches(attempt, completion) for attempt in run.attempts):
        return f"has no attempt with outcome {completion.outcome} and token {completion.token}"
    run = redrives.of_claim(run, completion.token or 0)
    is_accepted = run.state in COMPLETED_STATES or _had_timed_out(run, acknowledged_ms)
    if completion.outcome == "succeeded" and not (is_accepted and run.token == completion.token):
        return f"is {run.state.value} with token {run.token}, but succeeded with token {completion.token}"
    return None


def _had_timed_out(run: Run, acknowledged_ms: int) -> bool:
    return run.reason == RUN_TIMEOUT and (run.end_by_ms or 0) < acknowledged_ms


def _matches(attempt: Attempt, completion: Operation) -> bool:
    """Return whether the attempt records the completion. A failure may confirm an end that a lock was waiting for."""
    confirms = completion.outcome == "failed" and attempt.outcome in ("timed_out", "cancelled", "lost")
    return attempt.token == completion.token and (attempt.outcome.value == completion.outcome or confirms)


def silent_targets_time_out(history: History) -> Iterator[Violation]:
    """Check that an asynchronous attempt that its target never completes times out when its lease expires.

    The end of the calling node's session must not end the attempt.
    """
    completed = accepted_claims(history, Completed)
    numbers = {(entry.run_id, entry.token): entry.attempt for entry in history.truth if isinstance(entry, Claimed)}
    for entry in history.truth:
        if not isinstance(entry, Detached) or entry.code != "ok" or (entry.run_id, entry.token) in completed:
            continue
        for state in history.states:
            run = state.runs.get(entry.run_id)
            if run is not None:
                problem = _silent_attempt_problem(history, run, entry.token, numbers.get((entry.run_id, entry.token)))
                if problem is not None:
                    yield Violation("at-least-once", f"{state.node}: run {run.run_id}, token {entry.token}: {problem}")


def _silent_attempt_problem(history: History, run: Run, token: int, number: int | None) -> str | None:
    if run.lease is not None and run.token == token and run.state not in FINAL_STATES:
        stuck_s = history.healthy_s_since(run.lease.until_ms)
        return f"still open {stuck_s:.0f} s after its lease expired" if stuck_s > MAINTENANCE_S else None
    attempt = next((attempt for attempt in run.attempts if attempt.attempt == number), None)
    if attempt is None or attempt.outcome in (AttemptOutcome.TIMED_OUT, AttemptOutcome.CANCELLED):
        return None
    return f"attempt {number} is {attempt.outcome.value}, but its target never completed it"


def heartbeats_extend_leases(history: History) -> Iterator[Violation]:
    """Check that an attempt does not time out before the lease expiry that a heartbeat returned."""
    for heartbeat in acknowledged(history, "heartbeat"):
        for state in history.states:
            run = state.runs.get(heartbeat.subject or "")
            if run is None or run.token != heartbeat.token or not run.attempts or heartbeat.until_ms is None:
                continue
            last = run.attempts[-1]
            expired = last.outcome is AttemptOutcome.TIMED_OUT and run.stop is None and last.attempt == run.attempt
            if expired and last.finished_ms is not None and last.finished_ms < heartbeat.until_ms:
                early_ms = heartbeat.until_ms - last.finished_ms
                message = f"{state.node}: run {run.run_id} timed out {early_ms} ms before its lease expired"
                yield Violation("at-least-once", message)
