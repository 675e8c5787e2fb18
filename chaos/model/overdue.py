"""The rules for runs that give way to a newer tick. See "Overdue runs"."""

from collections.abc import Iterator
from math import inf
from operator import attrgetter

from chaos.history.allowances import MAINTENANCE_S, ROUNDING_S
from chaos.history.events import Definition
from chaos.history.lifetimes import Attempt, Lifetime
from chaos.history.periods import during
from chaos.model.job import Job
from chaos.model.timeline import Version
from chaos.model.uncertainty import Span

_overlap_limits = attrgetter("overlap_policy", "max_concurrent", "all_nodes")


def may_have_given_way(job: Job, life: Lifetime) -> bool:
    """Return whether a run may have been overdue when a newer tick fell due, and ended only then."""
    ended = job.ended(life)
    graces_s = [one.misfire_grace_s for one in job.timeline.definitions(*ended) if not _keeps_overdue_runs(one)]
    if not life.is_tick or not graces_s:
        return False
    due_s, error_s = job.due(life).earliest_s, job.uncertainty.error_s(life.end_s)
    left_queue_s = life.queued.last_s - ROUNDING_S
    if life.queued and left_queue_s in job.disturbed:
        left_queue_s = job.uncertainty.decided(left_queue_s).earliest_s
    let_through_s = max(due_s, left_queue_s - job.uncertainty.commit_s)
    versions = job.timeline.during(min(due_s, life.end_s), ended.latest_s)
    first_expiry_s = min(
        max(let_through_s, _grace_set(job, one).earliest_s) + one.definition.misfire_grace_s for one in versions
    )
    overdue_s = max(first_expiry_s, let_through_s + min(graces_s))
    return any(
        overdue_s - error_s <= job.due(newer).latest_s
        and job.due(newer).earliest_s <= ended.latest_s
        and _may_displace(job, newer, life.end_s)
        for newer in _newer_ticks(job, life)
    )


def displaced_runs_do_not_start(job: Job) -> Iterator[str]:
    """Rule: "The first tick from then on skips it as `misfire`." Nothing may take it then, and it ends soon."""
    for life in filter(lambda one: one.is_tick, job.runs):
        for attempt in life.attempts:
            taken_s = job.uncertainty.known_s(attempt.claim.at_s)
            if attempt.call and (newer := _displaced_by(job, life, taken_s, attempt.claim.at_s)):
                yield f"{life} was taken at {attempt.claim.at_s:.3f} s, although {newer} had displaced it"
        end_s = min(life.end_s, job.history.end_s)
        is_calm = not during(end_s - MAINTENANCE_S, end_s) & (job.disturbed | job.timeline.may_be_inactive)
        if not life.is_called and is_calm and (newer := _displaced_by(job, life, end_s - MAINTENANCE_S, end_s)):
            yield f"{life} waited until {end_s:.3f} s, although {newer} had displaced it"


def was_overdue(job: Job, life: Lifetime, at_s: float, until_s: float) -> bool:
    """Return whether a run was certainly overdue from `at_s` until `until_s`."""
    if not life.is_tick or at_s < life.due_s:
        return False
    definitions = job.definitions(life, until_s)
    attempts = (one for one in life.attempts if one.claim.at_s < until_s)
    if any(map(_keeps_overdue_runs, definitions)) or not all(_left_it_waiting(job, one, at_s) for one in attempts):
        return False
    if _may_be_a_redelivery(job, life):
        return False
    held = (during(0.0, life.end_s) - life.let_through) | job.timeline.may_be_inactive
    held_s = (held & during(0.0, until_s)).last_s
    version = job.timeline.during(until_s, until_s)[-1]
    edited_s = max(_grace_set(job, version).latest_s, _requeued_s(job, version))
    let_through_s = max(job.due(life).latest_s, held_s + job.uncertainty.lead_s(held_s), edited_s)
    return let_through_s + max(one.misfire_grace_s for one in definitions) <= at_s


def place(job: Job, life: Lifetime) -> Span:
    """Return a run's place in line: its due time, or the place of an overdue run that it has displaced."""
    earliest_s, latest_s = job.due(life)
    heir = life
    displaced = (one for one in job.rivals(life) if _has_left_its_place(one) and one.due_s < life.due_s)
    for one in sorted(displaced, key=lambda one: -one.due_s):
        ended = job.ended(one)
        if earliest_s <= ended.latest_s and one.end_s <= life.start_s:
            earliest_s = job.due(one).earliest_s
        overdue_s = job.due(one).earliest_s + min(each.misfire_grace_s for each in job.definitions(one, one.end_s))
        heirs = [
            newer
            for newer in _newer_ticks(job, one)
            if overdue_s <= job.due(newer).latest_s and job.due(newer).earliest_s <= ended.latest_s
        ]
        is_unchanged = len(job.timeline.during(one.due_s, life.start_s)) == 1
        if heirs == [heir] and is_unchanged and one.has_given_way and not one.attempts:
            heir, latest_s = one, job.due(one).latest_s
    moved = _place_before_move(job, life)
    return Span(min(earliest_s, moved.earliest_s), min(latest_s, moved.latest_s))


def _place_before_move(job: Job, life: Lifetime) -> Span:
    """Rule: a moved one-off "keeps its place in line", if the run of its old time was still waiting."""
    tick = job.ticks.by_time.get(life.run.due_ms) if job.belongs_to_a_tick(life) else None
    if tick is None or "run_at" not in tick.kinds:
        return Span(inf, inf)
    earlier = sorted(
        (one for one in job.ticks.by_time.values() if one.moved_s < tick.moved_s), key=lambda one: one.moved_s
    )
    earliest_s = min((job.history.seconds(one.at_ms) for one in earlier), default=inf)
    is_only_moved = len(job.timeline.during(0.0, life.start_s)) == len(earlier) + 1
    was_never_taken = not any(one.attempts for one in job.rivals(life))
    has_waited = bool(earlier) and earlier[0].due.latest_s + job.step_s < earlier[0].moved_s
    return Span(earliest_s, earlier[0].due.latest_s if is_only_moved and was_never_taken and has_waited else inf)


def _has_left_its_place(life: Lifetime) -> bool:
    """With `replace`, too, a run "inherits its place in line"."""
    return life.has_given_way or life.reason in ("overlap", "replaced")


def _displaced_by(job: Job, life: Lifetime, due_by_s: float, at_s: float) -> Lifetime | None:
    """Return a tick that was due by `due_by_s`, and to which the run had to give way before `at_s`."""
    if due_by_s <= life.due_s:
        return None
    due = (one for one in _newer_ticks(job, life) if job.due(one).latest_s <= due_by_s and one.created_s < at_s)
    live = (one for one in due if one.node == life.node and not one.is_parent and _was_to_run(job, one, at_s))
    newest = max(live, key=lambda one: one.due_s, default=None)
    return newest if newest and was_overdue(job, life, job.due(newest).earliest_s, at_s) else None


def _grace_set(job: Job, version: Version) -> Span:
    """Rule: "A new time limit counts from the edit at the earliest"."""
    return job.timeline.since(version, lambda one: one.definition.misfire_grace_s)


def _requeued_s(job: Job, version: Version) -> float:
    """Rule: "A new overlap limit may restart the grace". A run that no node asks for queues again in a scan."""
    set_at = job.timeline.since(version, lambda one: _overlap_limits(one.definition))
    return 0.0 if set_at is job.timeline.created else set_at.latest_s + MAINTENANCE_S


def _keeps_overdue_runs(definition: Definition) -> bool:
    return definition.misfire_policy == "catch_up" or definition.overlap_policy == "queue_all"


def _left_it_waiting(job: Job, attempt: Attempt, at_s: float) -> bool:
    """Return whether an attempt had ended by `at_s`, and left its run "unstarted or refused"."""
    was_given_back = not (attempt.call or attempt.report or job.may_be_lost(attempt))
    return attempt.freed_s < at_s and (attempt.is_refused or attempt.is_unsent or was_given_back)


def _may_be_a_redelivery(job: Job, life: Lifetime) -> bool:
    """A tick that is fired again "is never overdue" if a lost node may have called it before it was taken back."""
    earlier = (one for one in job.lives if one.run is life.run and one.created_s < life.created_s)
    return any(job.may_be_lost(attempt) for one in earlier for attempt in one.attempts)


def _newer_ticks(job: Job, life: Lifetime) -> Iterator[Lifetime]:
    ticks = (one for one in job.lives if one.is_tick and one.run.until_ms is None and one.due_s > life.due_s)
    return (one for one in ticks if None in (one.node, life.node) or one.node == life.node)


def _was_to_run(job: Job, tick: Lifetime, at_s: float) -> bool:
    """Rule: "A skipped tick displaces no run", unless it was live at `at_s` and gave way in its turn."""
    is_dropped = tick.end is not None and tick.end.state in ("skipped", "cancelled")
    return not is_dropped or (tick.has_given_way and at_s < tick.end_s)


def _may_displace(job: Job, tick: Lifetime, at_s: float) -> bool:
    """A tick displaces a run "before its own overlap policy applies", and may give way itself in the same step.

    A parent, too, may end in that step, because it is unfinished until its node runs have been counted. So may any
    tick, if a change of its job is committed at the same moment.
    """
    if tick.is_live_at(at_s):
        return True
    if tick.end is None or tick.created_s > at_s:
        return False
    was_judged_next = tick.has_given_way or tick.is_parent or tick.reason in ("overlap", "replaced")
    was_changed_next = any(version.change.at_s == at_s for version in job.timeline.versions)
    ended_next = tick.end_s == at_s and (was_judged_next or was_changed_next)
    return tick.end.state in ("succeeded", "dead") or ended_next
