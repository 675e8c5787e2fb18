"""The justification of each skipped or cancelled run. The recorded reason only selects the rule."""

from collections.abc import Callable, Iterator
from math import inf, nextafter

from chaos.history.lifetimes import Lifetime
from chaos.model import missed, overdue, overlap
from chaos.model.job import Job
from chaos.model.limits import may_be_excluded
from chaos.model.records import had_to_fire, ticks_of
from chaos.model.ticks import Tick


def dropped_runs_have_a_cause(job: Job) -> Iterator[str]:
    last = {life.run.run_id: life for life in job.lives if life.is_tick}
    parent_ids = {life.parent_id for life in job.lives if life.node is not None}
    for life in job.lives:
        # A live test stops its nodes after the end. A parent's result follows from its node runs.
        if life.end is None or life.end_s > job.history.end_s or life.run.run_id in parent_ids:
            continue
        is_undone = life.is_tick and life is not last[life.run.run_id]
        if life.end.state not in ("skipped", "cancelled") or is_undone:
            continue
        rule = _may_be_cancelled if life.end.state == "cancelled" else SKIP_RULES.get(life.reason)
        if rule is None or not rule(job, life):
            yield f"{life} was {life.end.state} ({life.end.reason}) at {life.end_s:.3f} s, but nothing justifies that"


def _may_be_cancelled(job: Job, life: Lifetime) -> bool:
    subjects = filter(None, (job.job_id, life.run.run_id, life.parent_id, life.backfill_id))
    requests = (op for one in subjects for op in job.conditions.requests(one, "cancel", "cancel_backfill", "delete"))
    return any(op.invoked_s <= life.end_s for op in requests) or overlap.may_be_replaced(job, life)


def _calendar(job: Job, life: Lifetime) -> bool:
    return (
        life.is_tick and not life.is_called and all(_may_be_on_holiday(job, one, life) for one in ticks_of(job, life))
    )


def _may_be_on_holiday(job: Job, tick: Tick, life: Lifetime) -> bool:
    """Rule: "If the holiday is added only after midnight, that tick is skipped"."""
    due_ms, ended = job.history.wall_ms(tick.due.latest_s), job.ended(life)
    has_lost_its_day = tick.due.earliest_s <= ended.latest_s and may_be_excluded(job, due_ms, tick.due, ended)
    return may_be_excluded(job, tick.at_ms, tick.time, ended) or has_lost_its_day


def _deadline(job: Job, life: Lifetime) -> bool:
    """`start_deadline_s` "ends a run that is not known to have started". A new limit "counts from the edit"."""
    ended = job.ended(life)
    for version in job.timeline.during(*ended):
        if (deadline_s := version.definition.start_deadline_s) is not None:
            set_at = job.timeline.since(version, lambda one: one.definition.start_deadline_s is None)
            since_s = job.due(life).earliest_s
            if set_at is not job.timeline.created:
                since_s = max(since_s, set_at.earliest_s)
            if since_s + deadline_s <= ended.latest_s:
                return not _is_known_to_have_run(life)
    return False


def _misfire(job: Job, life: Lifetime) -> bool:
    """A run that has failed "ends `dead` instead", and a redelivery "is never overdue"."""
    if not life.is_tick or _is_known_to_have_run(life):
        return False
    if life.has_given_way:
        return not life.has_ended_executed and overdue.may_have_given_way(job, life)
    return all(missed.may_be_skipped_as_missed(job, tick, job.ended(life)) for tick in ticks_of(job, life))


def _overlap(job: Job, life: Lifetime) -> bool:
    """A tick skips an overdue run "before its own overlap policy applies"."""
    due_s = job.due(life).earliest_s
    judged_s = nextafter(life.end_s, inf)  # A claim in the same commit may have come first.
    rivals = [
        one
        for one in overlap.unfinished_at_end(job, life)
        if not (life.is_tick and overdue.was_overdue(job, one, due_s, judged_s))
    ]
    is_justified = overlap.may_have_overlapped(job, life, rivals) or overlap.may_be_replaced(job, life)
    names_a_rival = any(((life.end and life.end.reason) or "").endswith(one.run.run_id) for one in job.rivals(life))
    return is_justified and names_a_rival and not _is_known_to_have_run(life)


def _paused(job: Job, life: Lifetime) -> bool:
    was_paused = any(pause.start.earliest_s <= life.end_s for pause in job.timeline.pauses)
    return (
        life.is_tick
        and was_paused
        and all(
            missed.may_be_skipped_as_paused(job, tick, life) or _may_stay_withdrawn(job, tick, life)
            for tick in ticks_of(job, life)
        )
    )


def _superseded(job: Job, life: Lifetime) -> bool:
    """Rule: "An edit drops no waiting work", with the exceptions of "Update a job"."""
    if job.timeline.deleted.earliest_s <= life.end_s or _may_have_lost_its_node(job, life) or _was_moved(job, life):
        return True
    return life.is_tick and all(
        not one.is_certain or _may_stay_withdrawn(job, one, life) for one in ticks_of(job, life)
    )


def _was_moved(job: Job, life: Lifetime) -> bool:
    """Rule: "A new `run_at` moves a one-off job's work: the old run is not retried or redriven"."""
    tick = job.ticks.by_time.get(life.run.due_ms)
    return tick is not None and job.belongs_to_a_tick(life) and tick.moved_s <= life.end_s


def _is_known_to_have_run(life: Lifetime) -> bool:
    """Return whether the cluster got the result of a call that did work. It cannot know of one that was lost."""
    answers = (one.call_end for one in life.attempts if one.report and not one.is_lost)
    return any(answer is not None and not answer.is_rate_limit for answer in answers)


def _may_stay_withdrawn(job: Job, tick: Tick, life: Lifetime) -> bool:
    """A run that was created ahead and withdrawn by a change is like no record: its tick must fire once it can."""
    changes = (one.start for one in job.timeline.versions[1:] if life.created_s <= one.start.latest_s)
    was_unfired = any(missed.may_be_unfired_at(job, tick, life, change) for change in changes)
    return was_unfired and not life.is_called and not had_to_fire(job, tick)


def _may_have_lost_its_node(job: Job, life: Lifetime) -> bool:
    """Rule: "With `all_nodes`, a node that the edit excludes skips its runs." A worker's token can require tags."""
    if life.node is None:
        return False
    first, *later = job.timeline.definitions(job.due(life).earliest_s, life.end_s)
    if any(one.target_type != first.target_type for one in later):  # The node may not offer the new type.
        return True
    tags = job.history.tags.get(life.node, {})
    is_worker = life.node in job.history.workers
    return any(not one.run_on.items() <= tags.items() or (is_worker and one.run_on != first.run_on) for one in later)


SKIP_RULES: dict[str, Callable[[Job, Lifetime], bool]] = {
    "calendar": _calendar,
    "deadline": _deadline,
    "misfire": _misfire,
    "overlap": _overlap,
    "paused": _paused,
    "superseded": _superseded,
}
