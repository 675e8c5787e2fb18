"""The rules for a job's queue. See "Overlapping runs" and "Missed ticks".

The log tells when each run entered the queue and when it was let through. These rules require a cause for both, so
the other rules can take those times as facts.
"""

from collections.abc import Iterator
from itertools import pairwise
from math import inf

from chaos.history.events import Definition, RunChanged
from chaos.history.lifetimes import Lifetime, is_let_through, is_queued, is_waiting_for_its_time
from chaos.history.periods import NEVER, Periods, at_least, during, union
from chaos.model.job import Job
from chaos.model.overlap import limit_of
from chaos.model.timeline import Version


def queued_runs_have_a_cause(job: Job) -> Iterator[str]:
    """A run is queued only while its job has no room for it, or for a run that it may not pass."""
    for node in dict.fromkeys(life.node for life in job.lives if life.queued):
        lives = [life for life in job.lives if life.node == node]
        # A tick that was let through ahead of its time must make room for a run that is due.
        active = [life.let_through & during(job.due(life).earliest_s) for life in lives]
        catching_up = {life: _catching_up(job, life) for life in lives}
        behind_missed = union(life.let_through & when for life, when in catching_up.items())
        missed_are_next = union(life.queued & when for life, when in catching_up.items())
        blocked = {
            life: life.queued & (_is_full(job, life, active) | behind_missed | (catching_up[life] & union(active)))
            for life in lives
            if life.queued
        }
        queue_is_blocked = union(blocked.values())
        for life, own in blocked.items():
            behind_others = queue_is_blocked & (missed_are_next | _waits_its_turn(job, life))
            idle = (life.queued & during(0.0, job.history.end_s)) - own - behind_others - job.disturbed
            if idle.seconds > job.step_s:
                yield f"{life} was queued for {idle.seconds} s from {idle.first_s} s on, although its job had room"


def runs_stay_within_the_limit(job: Job) -> Iterator[str]:
    """A run is let through only if there is room. Each counts until its end, even while it waits for a retry."""
    for life, change in _admissions(job):
        definitions = [one.definition for one in job.timeline.at_index(change.index)]
        if not any(_has_room(job, life, change, one) for one in definitions):
            yield f"{life} was let through at {change.at_s:.3f} s, although its job had no room"


def queued_runs_keep_their_order(job: Job) -> Iterator[str]:
    """A run that waits its turn is not let through while one that was due before it stays in the queue."""
    for life, change in _admissions(job):
        versions = job.timeline.at_index(change.index)
        is_limited = all(limit_of(life, one.definition) < inf for one in versions)
        has_turn = is_limited or is_queued(life.after(change.index - 1))
        for other in _peers(job, life) if has_turn and _is_first_turn(life, change.index) else ():
            stays = is_queued(other.after(change.index - 1)) and is_queued(other.after(change.index))
            if stays and _is_first_turn(other, change.index) and _was_due_first(job, other, life):
                yield f"{life} was let through at {change.at_s:.3f} s, ahead of {other}"


def _admissions(job: Job) -> Iterator[tuple[Lifetime, RunChanged]]:
    """Yield each change that let a run through."""
    for life in job.lives:
        for before, change in pairwise([None, *life.changes]):
            if change is not None and is_let_through(change) and not is_let_through(before):
                yield life, change


def _peers(job: Job, life: Lifetime) -> Iterator[Lifetime]:
    return (one for one in job.lives if one is not life and one.node == life.node)


def _has_room(job: Job, life: Lifetime, change: RunChanged, definition: Definition) -> bool:
    limit = limit_of(life, definition)
    catches_up = definition.misfire_policy == "catch_up" and life.override != "allow"
    if limit == inf and not catches_up:
        return True
    active = {one: state for one in _peers(job, life) if (state := one.after(change.index)) and is_let_through(state)}
    ahead = [one for one in active if _counts_against(job, one, life, change, definition)]
    if catches_up and (change.is_catching_up or any(active[one].is_catching_up for one in ahead)):
        return not ahead
    return len(ahead) < limit


def _counts_against(job: Job, other: Lifetime, life: Lifetime, change: RunChanged, definition: Definition) -> bool:
    """Return whether an active run counts against the limit of one that a change lets through.

    A run without a limit may pass at any time. It therefore counts only if it was active and due when the other came.
    """
    is_limited = limit_of(other, definition) < inf
    if is_limited or (definition.misfire_policy == "catch_up" and other.override != "allow"):
        is_new = not is_let_through(other.after(change.index - 1))
        return not is_new or limit_of(other, definition) <= limit_of(life, definition)
    arrival = next(one for one in life.changes if not is_waiting_for_its_time(one))
    was_due = job.due(other).latest_s < job.due(life).earliest_s
    return was_due and is_let_through(other.after(arrival.index - 1))


def _is_first_turn(life: Lifetime, index: int) -> bool:
    """An edit can queue a run again that has had its turn. No page says where."""
    return not any(is_let_through(one) for one in life.changes if one.index < index)


def _was_due_first(job: Job, one: Lifetime, other: Lifetime) -> bool:
    """A tick that is fired late goes before newer ticks, but need not go before an earlier request."""
    due_s = job.due(one).latest_s if one.is_tick and other.is_tick else max(job.due(one).latest_s, one.created_s)
    return due_s < job.due(other).earliest_s


def _is_full(job: Job, life: Lifetime, active: list[Periods]) -> Periods:
    """Return when the active runs may have used up a run's limit."""
    limits = ((version, _lowest_limit(job, life, version)) for version in job.timeline.versions)
    return union(_in_force(version) & at_least(limit, active) for version, limit in limits if limit < inf)


def _waits_its_turn(job: Job, life: Lifetime) -> Periods:
    """Return when a run had to stay behind other queued runs: if it has a limit, or has waited through a change."""
    return union(
        _in_force(version)
        for version in job.timeline.versions
        if _lowest_limit(job, life, version) < inf or life.created_s <= version.change.at_s
    )


def _lowest_limit(job: Job, life: Lifetime, version: Version) -> float:
    """Return a run's limit under a version. Some runs go on queueing when their job's policy becomes `allow`."""
    earlier = (one.definition for one in job.timeline.versions if one.change.index <= version.change.index)
    keeps_policy = life.backfill_id or life.is_redrive or life.node or life.is_parent
    has_queued = keeps_policy and life.override is None and any(one.overlap_policy != "allow" for one in earlier)
    if has_queued or _follows_a_moved_run(job, life):
        return version.definition.max_concurrent or 1
    return limit_of(life, version.definition)


def _follows_a_moved_run(job: Job, life: Lifetime) -> bool:
    """The run of a new `run_at` waits until an attempt for the old time has ended."""
    tick = job.ticks.by_time.get(life.run.due_ms) if job.belongs_to_a_tick(life) else None
    if tick is None or "run_at" not in tick.kinds:
        return False
    return any(one is not tick and one.moved_s <= life.created_s for one in job.ticks.by_time.values())


def _in_force(version: Version) -> Periods:
    return during(version.change.at_s, version.end.latest_s)


def _catching_up(job: Job, life: Lifetime) -> Periods:
    """Return when a tick was catching up, if it had a cause: it was late itself, or behind a tick that was."""
    marked_s = next((one.at_s for one in life.changes if one.is_catching_up), None)
    if marked_s is None or not life.is_tick:
        return NEVER
    definitions = job.definitions(life, marked_s)
    late_before_s = marked_s + job.uncertainty.error_s(marked_s) - min(one.misfire_grace_s for one in definitions)
    ticks = (one for one in job.lives if one.is_tick and one.due_s <= life.due_s and marked_s <= one.end_s)
    is_behind = any(job.due(one).earliest_s <= late_before_s for one in ticks)
    has_cause = is_behind or during(life.due_s, marked_s) & job.disturbed
    has_policy = any(one.misfire_policy == "catch_up" for one in definitions)
    return life.when(lambda one: one.is_catching_up) if has_policy and has_cause else NEVER
