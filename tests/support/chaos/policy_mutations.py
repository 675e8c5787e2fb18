"""History mutations for backfills, redrives, args, calendars and schedule limits."""

from __future__ import annotations

import random
from dataclasses import replace

import msgspec

from chaos.history.events import CalendarSet, Fired, History, Redriven
from node.interface import RunKind, RunState
from tests.support.chaos.mutating import Mutation, instead, pick, runs_of, with_run, without_run


def drop_a_run_of_a_backfill(history: History, rng: random.Random) -> History:
    filled = [run for run in history.states[0].runs.values() if run.kind is RunKind.BACKFILL]
    return without_run(history, pick(rng, filled).run_id)


def lose_a_backfill(history: History, rng: random.Random) -> History:
    """Remove a backfill of a live job. Those of deleted jobs may be pruned."""
    live = {job.job_id for job in history.states[0].jobs.values() if job.deleted_ms is None}
    started = [one for one in history.operations if one.kind == "backfill" and one.result == "ok"]
    gone = pick(rng, [one for one in started if one.job_id in live]).subject
    states = [
        replace(state, backfills={key: one for key, one in state.backfills.items() if key != gone})
        for state in history.states
    ]
    return replace(history, states=states)


def miscount_a_dry_run(history: History, rng: random.Random) -> History:
    plans = [one for one in history.operations if one.planned is not None]
    plan = pick(rng, plans)
    assert plan.planned is not None
    wrong = replace(plan, planned=replace(plan.planned, count=plan.planned.count + 100))
    return replace(history, operations=instead(history.operations, plan, wrong))


def redrive_unasked(history: History, rng: random.Random) -> History:
    run = pick(rng, runs_of(history, RunState.SUCCEEDED))
    return replace(history, truth=[*history.truth, Redriven(index=1, at_s=1.0, run_id=run.run_id)])


def hand_other_args(history: History, rng: random.Random) -> History:
    effect = pick(rng, [one for one in history.calls if one.job_id in history.states[0].jobs])
    return replace(history, calls=instead(history.calls, effect, replace(effect, args='"other"')))


def give_up_what_was_to_be_made_good(history: History, rng: random.Random) -> History:
    jobs = {job.job_id for job in history.states[0].jobs.values() if job.misfire_policy == "catch_up"}
    jobs &= {job.job_id for job in history.states[0].jobs.values() if job.version == 1}
    run = pick(rng, [run for run in runs_of(history, *RunState) if run.job_id in jobs])
    return with_run(history, run, state=RunState.SKIPPED, reason="misfire")


def exclude_every_day(history: History, rng: random.Random) -> History:
    """Give a job that has fired a calendar that always excluded every day."""
    job_id = pick(rng, [one.job_id for one in history.truth if isinstance(one, Fired) and one.runs_ms])
    job = msgspec.structs.replace(history.states[0].jobs[job_id], exclude_calendars=("always",))
    always = CalendarSet(index=0, at_s=0.0, name="always", version=1, tz="UTC", spans=[(1, 3_000_000)])
    states = [replace(state, jobs={**state.jobs, job_id: job}) for state in history.states]
    return replace(history, truth=[always, *history.truth], states=states)


def make_a_run_too_many(history: History, rng: random.Random) -> History:
    job = pick(rng, [job for job in history.states[0].jobs.values() if job.max_runs is not None])
    made = [run for run in history.states[0].runs.values() if run.job_id == job.job_id and run.kind == "scheduled"]
    run = pick(rng, [one for one in made if one.state is RunState.SUCCEEDED])
    more = [msgspec.structs.replace(run, run_id=f"{number}-more") for number in range(job.max_runs or 0)]
    states = [replace(state, runs={**state.runs, **{one.run_id: one for one in more}}) for state in history.states]
    return replace(history, states=states)


POLICY_MUTATIONS: list[tuple[Mutation, str]] = [
    (drop_a_run_of_a_backfill, "no-silent-skips"),
    (lose_a_backfill, "durability"),
    (miscount_a_dry_run, "linearizable-reads"),
    (redrive_unasked, "at-least-once"),
    (hand_other_args, "durability"),
    (give_up_what_was_to_be_made_good, "no-silent-skips"),
    (exclude_every_day, "no-silent-skips"),
    (make_a_run_too_many, "no-silent-skips"),
]
