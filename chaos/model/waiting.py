"""When a job's own policies may hold its work back. See "Waiting".

At any other time, a due run must start unless it lacks something that jobs share. Each harness knows those limits of
its own cluster, and subtracts them from `idle`.
"""

from chaos.history.lifetimes import Lifetime
from chaos.history.periods import ALWAYS, NEVER, Periods, during, union
from chaos.model.job import Job
from chaos.model.limits import may_be_beyond_max_runs
from chaos.model.ticks import Tick


def may_be_unfired(job: Job, tick: Tick) -> Periods:
    """Return when a tick may have been unable to fire."""
    return job.timeline.may_be_inactive | may_be_delayed(job, tick)


def may_be_delayed(job: Job, tick: Tick) -> Periods:
    """Return when something other than a pause of its job may have kept a tick from firing."""
    if may_be_beyond_max_runs(job, tick):
        return ALWAYS
    not_set = during(0.0, tick.time.latest_s) if "run_at" in tick.kinds else NEVER
    return job.disturbed | not_set | _behind_earlier_ticks(job, tick)


def may_be_held(job: Job, life: Lifetime) -> Periods:
    """Return when a run may have been unable to compete with the runs of other jobs."""
    held = job.disturbed | life.queued
    if life.is_tick:
        held |= during(0.0, job.due(life).latest_s)
    if job.belongs_to_a_tick(life):  # "A pause holds a job's ticks and their unstarted runs", redriven or not.
        held |= job.timeline.may_be_inactive
    if life.node is not None:  # Its parent may have been an ordinary run, queued or in an attempt, until an edit.
        held |= union(one.queued | one.claimed for one in job.lives if one.run.run_id == life.parent_id)
    if tick := job.tick_of(life):
        held |= may_be_unfired(job, tick) & during(0.0, life.created_s)
    return held


def idle(job: Job, life: Lifetime) -> Periods:
    """Return when a run was due and had no call yet, although nothing in its job held it back."""
    unstarted = during(life.due_s, min(life.start_s, job.history.end_s))
    if unstarted.seconds <= job.step_s:
        return NEVER
    lost = union(during(one.start_s, one.freed_s) for one in life.attempts if job.may_be_lost(one))
    return unstarted - lost - may_be_held(job, life)


def _behind_earlier_ticks(job: Job, tick: Tick) -> Periods:
    """Rule: "Newer ticks of a `catch_up` job wait behind them as missed ticks"."""
    versions = (one for one in job.timeline.versions if one.definition.misfire_policy == "catch_up")
    catches_up = union(during(one.start.earliest_s, one.end.latest_s + job.step_s) for one in versions)
    if not catches_up:
        return NEVER
    earlier = (
        one for one in job.lives if one.is_tick and one.due_s < tick.time.latest_s and one.run.due_ms != tick.at_ms
    )
    return catches_up & union(during(one.due_s, one.end_s + job.step_s) for one in earlier)
