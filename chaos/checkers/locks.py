"""The checker for locks whose holder did not confirm its end. The other limits are in groups.py and dispatch.py."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise

from chaos.checkers.dispatch import exclusive_calls
from chaos.checkers.groups import attempts_by_group, is_lock
from chaos.history.allowances import JITTER_S
from chaos.history.events import Completed, Detached, Finished, History, TargetCall, Violation
from chaos.history.queries import accepted_claims, claims_of, latest_state
from chaos.history.windows import clock_spread_s

UNANSWERED = ("timed_out", "cancelled", "lost")


def unanswered_calls_keep_their_lock(history: History) -> Iterator[Violation]:
    """Check that a target could work on an unanswered call for `lease_s`, and until its timeout, under its lock."""
    claims, jobs = claims_of(history), latest_state(history).jobs
    answered = accepted_claims(history, Completed) | accepted_claims(history, Detached)
    results = {(one.run_id, one.token): one for one in history.truth if isinstance(one, Finished) and one.code == "ok"}
    cut_off = {(end.run_id, end.token) for end in history.call_ends if end.is_outage and not end.is_confirmed}
    answered |= {key for key, result in results.items() if result.outcome not in UNANSWERED} - cut_off
    ends_s = {(end.run_id, end.token): end.at_s for end in history.call_ends}
    for before, call in _handovers(history):
        key, job = (before.run_id, before.token), jobs.get(before.job_id)
        if key in answered or job is None or job.target_type != "http":
            continue
        claim, later = claims.get(key), claims.get((call.run_id, call.token))
        if claim is None or later is None or later.index < claim.index:
            continue  # The fencing checkers judge these.
        # A suspended node may send its call long after the lease began.
        from_s = min(before.at_s, max(claim.at_s, (claim.release_ms - history.epoch_ms) / 1000))
        timeout_at_s = from_s + job.timeout_s
        if key in results and key in ends_s:  # The lease counts from the time at which the node gave up.
            from_s = min(ends_s[key], results[key].at_s or from_s, before.at_s + job.timeout_s)
        slack_s = JITTER_S + history.observation_lag_s + clock_spread_s(history, from_s, call.at_s)
        if call.at_s < max(from_s + job.lease_s, timeout_at_s) - slack_s:
            message = f"run {call.run_id} reached its target at {call.at_s:.3f}, within the lease of {before.run_id}"
            yield Violation("concurrency-limits", message)


def _handovers(history: History) -> Iterator[tuple[TargetCall, TargetCall]]:
    """Yield the consecutive calls of each job and group that allows one at a time."""
    by_job = defaultdict(list)
    for call in exclusive_calls(history):
        by_job[call.job_id].append(call)
    for calls in by_job.values():
        yield from pairwise(calls)
    for name, attempts in attempts_by_group(history).items():
        for before, attempt in pairwise(attempts):
            if is_lock(history, name, min(before.admitted_s, attempt.admitted_s), attempt.call.at_s):
                yield before.call, attempt.call
