"""The rules for a run that is due while an earlier one is unfinished. See "Overlapping runs".

These rules say which runs are skipped or replaced. Those in queue.py say which wait.
"""

from collections.abc import Iterator
from math import inf

from chaos.history.events import Definition
from chaos.history.lifetimes import Lifetime
from chaos.history.periods import during
from chaos.model.job import Job

QUEUE_LENGTHS = {"skip": 0, "queue_one": 1, "queue_all": 1000}


def policy_of(life: Lifetime, definition: Definition) -> str:
    """Return a run's overlap policy. A backfill or a redrive waits where a tick might be dropped."""
    if life.override is not None:
        return life.override
    is_queued = definition.overlap_policy != "allow" and (life.backfill_id or life.is_redrive)
    return "queue_all" if is_queued else definition.overlap_policy


def limit_of(life: Lifetime, definition: Definition) -> float:
    """Return how many of the job's runs may be let through at once."""
    return definition.max_concurrent or (inf if policy_of(life, definition) == "allow" else 1)


def _was_moved_to(job: Job, earlier: Lifetime, life: Lifetime) -> bool:
    """Return whether both are runs of a one-off job, and the time of the second has replaced that of the first."""
    old, new = (job.ticks.by_time.get(one.run.due_ms) for one in (earlier, life))
    if old is None or new is None or not (job.belongs_to_a_tick(earlier) and job.belongs_to_a_tick(life)):
        return False
    return "run_at" in new.kinds and old.moved_s < new.moved_s and old.moved_s <= life.created_s


def a_key_runs_once_at_a_time(job: Job) -> Iterator[str]:
    """Rule: the run of a new time "waits until a started attempt has ended", unless the job allows several."""
    for life in filter(lambda one: one.is_called, job.runs):
        definitions = job.timeline.definitions(0.0, life.start_s)
        if any(one.run_at_ms is None or (one.max_concurrent or 1) > 1 or one.all_nodes for one in definitions):
            continue
        for earlier in job.peers(life):
            moved_s = job.ticks.by_time[earlier.run.due_ms].moved_s if _was_moved_to(job, earlier, life) else inf
            if moved_s < inf and _was_in_a_call(earlier, moved_s, life.start_s + job.step_s):
                yield f"{life} started at {life.start_s:.3f} s, during the call of {earlier}"


def unfinished_at_end(job: Job, life: Lifetime) -> list[Lifetime]:
    """Return the rivals that may have been unfinished when a run ended."""
    return [one for one in job.rivals(life) if _may_be_unfinished(job, one, *job.ended(life))]


def may_have_overlapped(job: Job, life: Lifetime, unfinished: list[Lifetime]) -> bool:
    """Return whether these rivals may have filled the job's limit and its queue when the run was skipped."""
    return any(
        len(unfinished) >= limit_of(life, one) + QUEUE_LENGTHS.get(policy_of(life, one), inf)
        for one in job.timeline.definitions(*job.ended(life))
    )


def may_be_replaced(job: Job, life: Lifetime) -> bool:
    """Rule: "Each stops the run before it." A tick never replaces a backfill's run."""
    until_s = job.ended(life).latest_s
    since_s = job.due(life).earliest_s - job.uncertainty.error_s(life.end_s)  # It is due by the cluster's clock.
    return any(
        _policy_on_arrival(one, definition) == "replace" and not (one.is_tick and life.backfill_id)
        for one in job.rivals(life)
        if _may_be_unfinished(job, one, since_s, until_s)
        for definition in job.definitions(one, until_s)
    )


def overlapping_ticks_are_skipped(job: Job) -> Iterator[str]:
    """With `skip`, a tick that falls due while the limit is used up never runs. A moved one-off waits instead."""
    for life in job.runs:
        calling = _calls_in_the_way(job, life, "skip") if life.is_called else []
        if calling and not any(_was_moved_to(job, one, life) for one in calling):
            yield f"{life} ran, although {calling[0]} was unfinished when it fell due"


def overlapped_calls_are_replaced(job: Job) -> Iterator[str]:
    """With `replace`, it stops a call, which gets `kill_grace_s` to answer and does not count as a success."""
    for life in job.runs:
        judged_s = _judged_by_s(job, life)
        if not life.is_live_at(judged_s) or not (calling := _calls_in_the_way(job, life, "replace")):
            continue
        killed_s = judged_s + max(one.kill_grace_s for one in job.definitions(life, judged_s))
        is_stopped = any(_was_stopped(one, judged_s, killed_s) for one in calling)
        if not is_stopped and not during(judged_s, killed_s) & job.disturbed:
            yield f"{calling[0]} ran on, although {life} had to replace it"


def _policy_on_arrival(life: Lifetime, definition: Definition) -> str:
    """A tick arrives under its job's policy. An edit may later make it queue, since it "drops no waiting work"."""
    return definition.overlap_policy if life.is_tick else policy_of(life, definition)


def _calls_in_the_way(job: Job, life: Lifetime, policy: str) -> list[Lifetime]:
    """Return the ticks whose calls certainly used up the limit while `policy` judged a tick, or else none."""
    if job.tick_of(life) is None:
        return []
    judged_s = _judged_by_s(job, life)
    due_s = job.due(life).earliest_s - job.uncertainty.error_s(judged_s)
    definitions = job.definitions(life, judged_s)
    has_policy = all(one.overlap_policy == policy and one.misfire_policy != "catch_up" for one in definitions)
    if not has_policy or during(due_s, judged_s) & (job.disturbed | job.timeline.may_be_inactive):
        return []
    rivals = (one for one in job.peers(life) if one.is_tick)
    calling = [one for one in rivals if _was_in_a_call(one, due_s, judged_s)]
    return calling if all(len(calling) >= limit_of(life, one) for one in definitions) else []


def _judged_by_s(job: Job, life: Lifetime) -> float:
    """Return the time by which a healthy cluster has applied the overlap policy to a run."""
    return max(job.due(life).latest_s, life.created_s) + job.step_s


def _was_stopped(life: Lifetime, from_s: float, until_s: float) -> bool:
    has_succeeded = life.end is not None and life.end.state == "succeeded"
    return not has_succeeded and not _was_in_a_call(life, from_s, until_s)


def _was_in_a_call(life: Lifetime, from_s: float, until_s: float) -> bool:
    return any(
        one.call and one.call_end and one.call.at_s < from_s and until_s < one.call_end.at_s for one in life.attempts
    )


def _may_be_unfinished(job: Job, life: Lifetime, from_s: float, until_s: float) -> bool:
    return max(job.due(life).earliest_s, life.created_s) <= until_s and from_s <= life.end_s
