"""I3, I4 against the witness: what counts as a success was one, attempts are numbered, and a target that looks at the
tokens needs to refuse nobody but those whom I9 excuses."""

from __future__ import annotations

from collections.abc import Iterator

from chaos.history.events import Claimed, Completed, Detached, FinalState, Finished, History, Operation, Violation
from chaos.history.queries import is_recorded, latest_state, redriven_runs
from node.interface import FINAL_STATES, Attempt, AttemptOutcome, Run, RunState


def successes_match_target(history: History) -> Iterator[Violation]:
    """I4: a run that succeeded was answered with success, in the attempt that counts, or its target said so later."""
    answered = {(end.run_id, end.token) for end in history.call_ends if end.outcome == "succeeded"}
    answered |= {(one.subject or "", one.token or 0) for one in history.operations if one.outcome == "succeeded"}
    for state in history.states:
        for run in state.runs.values():
            if run.state is not RunState.SUCCEEDED or not is_recorded(history, state.jobs.get(run.job_id)):
                continue
            if (run.run_id, run.token) not in answered:
                what = f"{state.node}: run {run.run_id} succeeded under token {run.token}; no target said so"
                yield Violation(guarantee="at-least-once", message=what)


def attempts_are_sequential(history: History) -> Iterator[Violation]:
    """I4: the attempts of a run count up from one without a gap, and only the last may have succeeded. (A success that
    came too late, of a run that was out of time, leaves a dead run, which may be redriven.)"""
    redriven = redriven_runs(history)
    for state in history.states:
        for run in state.runs.values():
            flaw = _flaw_of_attempts(run, is_redriven=run.run_id in redriven)
            if flaw is not None:
                yield Violation(guarantee="at-least-once", message=f"{state.node}: run {run.run_id} {flaw}")


def _flaw_of_attempts(run: Run, *, is_redriven: bool) -> str | None:
    numbers = [attempt.attempt for attempt in run.attempts]
    if numbers != list(range(1, len(numbers) + 1)):
        return f"has attempts {numbers}"
    if not is_redriven and any(attempt.outcome is AttemptOutcome.SUCCEEDED for attempt in run.attempts[:-1]):
        return "was tried again after a success"
    if run.state is RunState.SUCCEEDED and run.attempts[-1:] and run.attempts[-1].outcome != AttemptOutcome.SUCCEEDED:
        return "succeeded, and its last attempt did not"
    return None


def call_tokens_never_decrease(history: History) -> Iterator[Violation]:
    """I3: once a target was called under a token, nobody calls it under a lower one, but a node that was stopped
    between its check and its call. (A target that remembers the highest token refuses that one.)"""
    releases = {(one.run_id, one.token): one.release_ms for one in history.truth if isinstance(one, Claimed)}
    highest: dict[str, int] = {}
    for effect in sorted(history.calls, key=lambda one: one.at_s):
        known = highest.get(effect.run_id, 0)
        release_ms = releases.get((effect.run_id, effect.token), 0)
        if effect.token < known and not history.is_preempted_start(effect.node, effect.at_s, release_ms):
            what = f"run {effect.run_id}: {effect.node} called under token {effect.token}, after a call under {known}"
            yield Violation(guarantee="fencing", message=what)
        highest[effect.run_id] = max(known, effect.token)


def tokens_increase(history: History) -> Iterator[Violation]:
    """I3: every claim of a run has a higher token than the one before, and a result is accepted only under the
    last, once."""
    last: dict[str, int] = {}
    ended: set[tuple[str, int]] = set()
    for entry in history.truth:
        if isinstance(entry, Claimed):
            if entry.token <= last.get(entry.run_id, 0):
                yield Violation(
                    guarantee="fencing", message=f"run {entry.run_id}: token {entry.token} after {last[entry.run_id]}"
                )
            last[entry.run_id] = entry.token
        elif isinstance(entry, Finished) and entry.code == "ok":
            key = (entry.run_id, entry.token)
            if entry.token != last.get(entry.run_id):
                yield Violation(
                    guarantee="fencing",
                    message=f"run {entry.run_id}: token {entry.token} counted, {last.get(entry.run_id)} holds",
                )
            elif key in ended:
                yield Violation(
                    guarantee="fencing", message=f"run {entry.run_id}: two results under token {entry.token} counted"
                )
            ended.add(key)


def calls_have_claims(history: History) -> Iterator[Violation]:
    """I1: whoever calls a target holds a claim of that run, and calls once a claim."""
    claims = {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}
    called: set[tuple[str, int]] = set()
    for effect in history.calls:
        key = (effect.run_id, effect.token)
        claim = claims.get(key)
        if claim is None or (claim.node, claim.attempt) != (effect.node, effect.attempt):
            what = f"run {effect.run_id}: attempt {effect.attempt} on {effect.node} without a claim {effect.token}"
            yield Violation(guarantee="one-run-per-tick", message=what)
        elif key in called:
            yield Violation(
                guarantee="one-run-per-tick",
                message=f"run {effect.run_id} was started twice under token {effect.token}",
            )
        called.add(key)


# I3, I4: attempts that their targets complete themselves: what was acknowledged counts, what is old does not, and of
# a target that says nothing nobody waits for ever.

LAPSES_S = 15.0
"""So long after its lease, or after the healing, an attempt of which nothing was heard has ended: the cluster's clock
lags a little, and somebody has to look."""
COUNTS = (RunState.SUCCEEDED, RunState.CANCELLED)
"""What a run may be whose attempt was completed with success: a cancel may have been asked for before."""
RUN_TIMEOUT = "run_timeout"
"""Or the time for the whole run was over before, and its attempt about to be killed."""
CLOCK_OFF_S = 15.0
"""As far from right may the clock be by which that was judged."""


def completions_are_durable(history: History) -> Iterator[Violation]:
    """I4, I5: what a target was told that it had completed has ended so, and is what counts. The others may be an entry
    behind when the run ends (I6 has its own checker)."""
    state = latest_state(history)
    for operation in _answered(history, "complete"):
        flaw = _flaw_of(state, operation, history.wall_ms(operation.ended_s))
        if flaw is not None:
            what = f"{state.node}: run {operation.subject} {flaw} (completed by {operation.ended_s:.3f})"
            yield Violation(guarantee="at-least-once", message=what)


def _flaw_of(state: FinalState, completion: Operation, answered_ms: int) -> str | None:
    run = state.runs.get(completion.subject or "")
    if run is None:
        return "is not known"
    if not any(_is_of(attempt, completion) for attempt in run.attempts):
        return f"has no attempt that {completion.outcome} under token {completion.token}"
    counts = run.state in COUNTS or _had_run_out(run, answered_ms)
    if completion.outcome == "succeeded" and not (counts and run.token == completion.token):
        return f"is {run.state.value} under token {run.token}, and succeeded under {completion.token}"
    return None


def _had_run_out(run: Run, answered_ms: int) -> bool:
    return run.reason == RUN_TIMEOUT and (run.end_by_ms or 0) < answered_ms + CLOCK_OFF_S * 1000


def _is_of(attempt: Attempt, completion: Operation) -> bool:
    return (attempt.token, attempt.outcome.value) == (completion.token, completion.outcome)


def stale_completions_are_fenced(history: History) -> Iterator[Violation]:
    """I3: a completion counts only under the token of the attempt that is under way, and once: whoever contradicts
    himself, or comes when the attempt is over, is refused. A repeat is answered as the first."""
    held: dict[str, int] = {}
    over: dict[tuple[str, int], str] = {}
    for entry in history.truth:
        match entry:
            case Claimed(run_id=run_id, token=token):
                held[run_id] = token
            case Finished(code="ok"):
                over[entry.run_id, entry.token] = "reported by its node"
            case Completed(code="ok", outcome=outcome):
                key = (entry.run_id, entry.token)
                if held.get(entry.run_id) != entry.token and over.get(key) != outcome:
                    what = f"a completion of token {entry.token} counted, {held.get(entry.run_id)} holds"
                    yield Violation(guarantee="fencing", message=f"run {entry.run_id}: {what}")
                elif over.setdefault(key, outcome) != outcome:
                    what = f"token {entry.token} {outcome}, and was {over[key]}"
                    yield Violation(guarantee="fencing", message=f"run {entry.run_id}: {what}")


def silent_targets_time_out(history: History) -> Iterator[Violation]:
    """I4: an attempt that its target took over and never completed is not held for ever: it ends timed_out, by its
    lease, and not with the session of the node that called."""
    completed = {(one.run_id, one.token) for one in history.truth if isinstance(one, Completed) and one.code == "ok"}
    numbers = {(one.run_id, one.token): one.attempt for one in history.truth if isinstance(one, Claimed)}
    for entry in history.truth:
        if not isinstance(entry, Detached) or entry.code != "ok" or (entry.run_id, entry.token) in completed:
            continue
        for state in history.states:
            run = state.runs.get(entry.run_id)
            if run is not None:
                flaw = _flaw_of_unheard(history, run, entry.token, numbers.get((entry.run_id, entry.token)))
                if flaw is not None:
                    yield Violation(
                        guarantee="at-least-once",
                        message=f"{state.node}: run {run.run_id}, token {entry.token}: {flaw}",
                    )


def _flaw_of_unheard(history: History, run: Run, token: int, number: int | None) -> str | None:
    if run.lease is not None and run.token == token and run.state not in FINAL_STATES:
        since_ms = max(run.lease.until_ms, history.wall_ms(history.healed_s))
        rests_s = (history.wall_ms(history.end_s) - since_ms) / 1000
        return f"rests {rests_s:.0f} s after its target had to be heard" if rests_s > LAPSES_S else None
    attempt = next((one for one in run.attempts if one.attempt == number), None)
    if attempt is None or attempt.outcome in (AttemptOutcome.TIMED_OUT, AttemptOutcome.CANCELLED):
        return None
    return f"attempt {number} {attempt.outcome.value}, and its target had taken it over and said nothing"


def heartbeats_extend_leases(history: History) -> Iterator[Violation]:
    """I4: an attempt whose target was told that it may be silent until then has not timed out before."""
    for beat in _answered(history, "heartbeat"):
        for state in history.states:
            run = state.runs.get(beat.subject or "")
            if run is None or run.token != beat.token or not run.attempts or beat.until_ms is None:
                continue
            last = run.attempts[-1]
            is_lapse = last.outcome is AttemptOutcome.TIMED_OUT and run.stop is None and last.attempt == run.attempt
            if is_lapse and last.finished_ms is not None and last.finished_ms < beat.until_ms:
                early_ms = beat.until_ms - last.finished_ms
                what = f"{state.node}: run {run.run_id} timed out {early_ms} ms before its target had to be heard"
                yield Violation(guarantee="at-least-once", message=what)


def _answered(history: History, kind: str) -> Iterator[Operation]:
    return (one for one in history.operations if one.kind == kind and one.result == "ok")
