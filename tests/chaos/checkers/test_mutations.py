"""A history that a simulated cluster really left behind passes; with any one thing in it changed to what must not be,
it is caught, and under the promise that was broken."""

from __future__ import annotations

import random
from contextlib import suppress
from dataclasses import replace
from functools import cache
from itertools import pairwise
from typing import Any

import pytest

from chaos.checkers.concurrency import exclusive_jobs
from chaos.checkers.convergence import REQUEST_S_MAX
from chaos.checkers.timing import RECOVERED_S
from chaos.checkers.verdict import check_history, find_violations, has_passed
from chaos.history.events import (
    Claimed,
    Finished,
    Fired,
    History,
    LeaderObserved,
    Observation,
    Operation,
    SessionEnded,
)
from chaos.history.queries import requested_definitions
from chaos.sim.campaign import Campaign, run_seed
from node.base.clock import SystemClock
from node.interface import FINAL_STATES, RunKind, RunState
from tests.support.chaos.fleet_mutations import FLEET_MUTATIONS
from tests.support.chaos.mutating import (
    Mutation,
    NothingToMutate,
    instead,
    pick,
    runs_of,
    with_run,
    without,
    without_run,
)
from tests.support.chaos.policy_mutations import POLICY_MUTATIONS

PICKS = 3
"""How many different things of the history each mutation is tried on."""
SEED, STEPS = 7, 8


@pytest.fixture(scope="module")
def recorded() -> History:
    return record(SEED)


def mutate(mutation: Mutation, number: int) -> History:
    """Apply a mutation to the first history that it fits: what a seed contains changes with the product."""
    for seed in range(SEED, SEED + 20):
        with suppress(NothingToMutate):
            return mutation(record(seed), random.Random(f"{mutation.__name__} {number}"))
    raise NothingToMutate


@cache
def record(seed: int) -> History:
    campaign = Campaign(first_seed=seed, seeds=1, nodes=3, steps=STEPS, keep_history=True)
    verdict = run_seed(seed, campaign, SystemClock().monotonic)
    assert verdict.history is not None and verdict.violations == [], verdict.replay
    return verdict.history


def drop_a_run(history: History, rng: random.Random) -> History:
    ticks = [run for run in runs_of(history, RunState.SUCCEEDED) if run.kind is RunKind.SCHEDULED]
    return without_run(history, pick(rng, ticks).run_id)


def fire_a_tick_twice(history: History, rng: random.Random) -> History:
    fired = pick(rng, [entry for entry in history.truth if isinstance(entry, Fired) and entry.runs_ms])
    return replace(history, truth=[*history.truth, fired])


def double_an_effect(history: History, rng: random.Random) -> History:
    return replace(history, calls=[*history.calls, pick(rng, history.calls)])


def move_an_effect_to_another_node(history: History, rng: random.Random) -> History:
    effect = pick(rng, history.calls)
    other = next(state.node for state in history.states if state.node != effect.node)
    return replace(history, calls=instead(history.calls, effect, replace(effect, node=other)))


def lower_a_token(history: History, rng: random.Random) -> History:
    claim = pick(rng, [entry for entry in history.truth if isinstance(entry, Claimed) and entry.token > 1])
    return replace(history, truth=instead(history.truth, claim, replace(claim, token=claim.token - 1)))


def count_a_result_twice(history: History, rng: random.Random) -> History:
    result = pick(rng, [entry for entry in history.truth if isinstance(entry, Finished) and entry.code == "ok"])
    return replace(history, truth=[*history.truth, result])


def let_a_zombie_call(history: History, rng: random.Random) -> History:
    """A call under the token before, after the one that counts."""
    effect = pick(rng, [effect for effect in history.calls if effect.token > 1])
    zombie = replace(effect, token=effect.token - 1, attempt=max(effect.attempt - 1, 1), at_s=effect.at_s + 0.5)
    return replace(history, calls=[*history.calls, zombie])


def let_a_run_rest(history: History, rng: random.Random) -> History:
    """The cluster was looked at for a minute more, and it was as it had been."""
    resting = with_run(history, pick(rng, runs_of(history, RunState.SUCCEEDED)), state=RunState.CLAIMED)
    return replace(resting, end_s=history.end_s + 60.0)


def bury_a_run_too_soon(history: History, rng: random.Random) -> History:
    """The record says that the attempts are used up; the target was never called."""
    requested = requested_definitions(history)
    run = pick(
        rng, [one for one in runs_of(history, RunState.DEAD) if one.reason == "failed" and one.job_id in requested]
    )
    return replace(history, calls=[call for call in history.calls if call.run_id != run.run_id])


def turn_a_success_into_a_failure(history: History, rng: random.Random) -> History:
    counted = {(run.run_id, run.token) for run in runs_of(history, RunState.SUCCEEDED)}
    end = pick(
        rng, [end for end in history.call_ends if (end.run_id, end.token) in counted and end.outcome == "succeeded"]
    )
    return replace(history, call_ends=instead(history.call_ends, end, replace(end, outcome="failed")))


def lose_a_job(history: History, rng: random.Random) -> History:
    created = [one for one in history.operations if one.kind == "create" and one.result == "ok"]
    gone, state = pick(rng, created).subject, pick(rng, history.states)
    jobs = {job_id: job for job_id, job in state.jobs.items() if job_id != gone}
    return replace(history, states=instead(history.states, state, replace(state, jobs=jobs)))


def let_a_replica_part(history: History, rng: random.Random) -> History:
    one, other = history.states[:2]
    parted = replace(one, applied_index=other.applied_index, digest="another")
    return replace(history, states=instead(history.states, one, parted))


def claim_over_another(history: History, rng: random.Random) -> History:
    """A run of a job that skips overlaps is handed out just before the one before it has ended."""
    exclusive, truth = exclusive_jobs(history), list(history.truth)
    claims = [
        (place, entry) for place, entry in enumerate(truth) if isinstance(entry, Claimed) and entry.job_id in exclusive
    ]
    pairs = [
        (claim, ended)
        for (_, before), (place, claim) in pairwise(claims)
        for ended in truth[:place]
        if isinstance(ended, Finished) and (ended.run_id, ended.code) == (before.run_id, "ok")
        if claim.job_id == before.job_id and claim.run_id != before.run_id
    ]
    claim, ended = pick(rng, pairs)
    truth.remove(claim)
    truth.insert(truth.index(ended), claim)
    return replace(history, truth=truth)


def skip_without_a_reason(history: History, rng: random.Random) -> History:
    return with_run(history, pick(rng, runs_of(history, RunState.SKIPPED)), reason=None)


def delete_before_its_runs(history: History, rng: random.Random) -> History:
    delete = pick(rng, _deletes(history))
    moved = _moved(history, delete)
    assert any(effect.at_s > moved.ended_s and effect.job_id == delete.subject for effect in history.calls)
    return replace(history, operations=instead(history.operations, delete, moved))


def delete_before_its_reads(history: History, rng: random.Random) -> History:
    seen = [
        delete
        for delete in _deletes(history)
        if any(
            one.observed is not None and delete.subject in one.observed.jobs and one.observed.stale_s == 0
            for one in history.operations
            if one.invoked_s > _moved(history, delete).ended_s
        )
    ]
    delete = pick(rng, seen)
    return replace(history, operations=instead(history.operations, delete, _moved(history, delete)))


def _deletes(history: History) -> list[Operation]:
    """That were answered, of jobs that had run before."""
    ran = {effect.job_id for effect in history.calls if effect.attempt == 1}
    return [one for one in history.operations if one.kind == "delete" and one.result == "ok" and one.subject in ran]


def _moved(history: History, delete: Operation) -> Operation:
    """The delete, right after its job was created."""
    created = next(one for one in history.operations if one.kind == "create" and one.subject == delete.subject)
    return replace(delete, invoked_s=created.ended_s + 0.001, ended_s=created.ended_s + 0.002)


def start_after_the_lapse(history: History, rng: random.Random) -> History:
    """The session of an effect had ended a moment before it."""
    effect, over = pick(rng, _of_ended_sessions(history))
    return replace(history, truth=instead(history.truth, over, replace(over, at_s=effect.at_s - 0.1)))


def run_on_after_the_lapse(history: History, rng: random.Random) -> History:
    """A call under a session that has ended began in time and went on for too long; nobody was away."""
    effect, over = pick(rng, _of_ended_sessions(history))
    ends = [
        replace(end, at_s=over.at_s + 2.0) if (end.run_id, end.token) == (effect.run_id, effect.token) else end
        for end in history.call_ends
    ]
    return replace(history, call_ends=ends, outages=[])


def _of_ended_sessions(history: History) -> list[tuple[Any, SessionEnded]]:
    over = {(entry.node, entry.incarnation): entry for entry in history.truth if isinstance(entry, SessionEnded)}
    claims = {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}
    ended = {(end.run_id, end.token) for end in history.call_ends}
    found = []
    for effect in history.calls:
        claim = claims[effect.run_id, effect.token]
        if (claim.node, claim.session) in over and (effect.run_id, effect.token) in ended:
            found.append((effect, over[claim.node, claim.session]))
    return found


def flip_a_read(history: History, rng: random.Random) -> History:
    """A job that was there is not found."""
    deleted = {one.subject for one in history.operations if one.kind == "delete"}
    found = [
        one
        for one in history.operations
        if one.kind == "read" and not one.local and one.observed is not None and one.observed.jobs
        if one.subject not in deleted
    ]
    read = pick(rng, found)
    nothing = Observation(applied_index=None, stale_s=0.0, jobs={})
    return replace(history, operations=instead(history.operations, read, replace(read, observed=nothing)))


def drop_a_job_from_a_list(history: History, rng: random.Random) -> History:
    deleted = {one.subject for one in history.operations if one.kind == "delete"}
    lists = [
        one
        for one in history.operations
        if one.kind == "list" and not one.local and one.observed is not None and one.observed.jobs.keys() - deleted
    ]
    listed = pick(rng, lists)
    assert listed.observed is not None
    gone = pick(rng, sorted(listed.observed.jobs.keys() - deleted))
    jobs = {job_id: job for job_id, job in listed.observed.jobs.items() if job_id != gone}
    dropped = replace(listed, observed=replace(listed.observed, jobs=jobs, applied_index=None))
    return replace(history, operations=instead(history.operations, listed, dropped))


def read_an_old_index(history: History, rng: random.Random) -> History:
    reads = [
        one for one in history.operations if one.observed is not None and one.observed.applied_index and not one.local
    ]
    later = [one for one in reads if any(before.ended_s < one.invoked_s for before in reads)]
    read = pick(rng, later)
    assert read.observed is not None
    old = replace(read, observed=replace(read.observed, applied_index=1))
    return replace(history, operations=instead(history.operations, read, old))


def start_late(history: History, rng: random.Random) -> History:
    """All that was released after the recovery."""
    since_s = history.healed_s + RECOVERED_S
    effects = [replace(one, at_s=one.at_s + 3.0) if one.at_s > since_s else one for one in history.calls]
    return replace(history, calls=effects)


def change_the_leader(history: History, rng: random.Random) -> History:
    names = [state.node for state in history.states] * 2
    later = [LeaderObserved(at_s=history.end_s - 9 + at_s, node=node, term=99) for at_s, node in enumerate(names)]
    return replace(history, leaders=[*history.leaders, *later])


def leave_a_call_open(history: History, rng: random.Random) -> History:
    end = pick(rng, [end for end in history.call_ends if end.at_s < history.end_s - 15.0])
    return replace(history, call_ends=without(history.call_ends, end), outages=[])


def leave_a_session_open(history: History, rng: random.Random) -> History:
    over = pick(rng, [entry for entry in history.truth if isinstance(entry, SessionEnded)])
    return replace(history, truth=without(history.truth, over))


def leave_a_request_open(history: History, rng: random.Random) -> History:
    old = [one for one in history.operations if history.end_s - one.invoked_s > REQUEST_S_MAX]
    one = pick(rng, old)
    return replace(
        history, operations=instead(history.operations, one, replace(one, result="info", ended_s=float("inf")))
    )


MUTATIONS: list[tuple[Mutation, str]] = [
    (drop_a_run, "no-silent-skips"),
    (fire_a_tick_twice, "one-run-per-tick"),
    (double_an_effect, "one-run-per-tick"),
    (move_an_effect_to_another_node, "one-run-per-tick"),
    (lower_a_token, "fencing"),
    (count_a_result_twice, "fencing"),
    (let_a_zombie_call, "fencing"),
    (let_a_run_rest, "at-least-once"),
    (bury_a_run_too_soon, "at-least-once"),
    (turn_a_success_into_a_failure, "at-least-once"),
    (lose_a_job, "durability"),
    (let_a_replica_part, "replica-agreement"),
    (claim_over_another, "concurrency-limits"),
    (skip_without_a_reason, "concurrency-limits"),
    (delete_before_its_runs, "effective-changes"),
    (delete_before_its_reads, "linearizable-reads"),
    (start_after_the_lapse, "lease-safety"),
    (run_on_after_the_lapse, "lease-safety"),
    (flip_a_read, "linearizable-reads"),
    (drop_a_job_from_a_list, "linearizable-reads"),
    (read_an_old_index, "linearizable-reads"),
    (start_late, "start-delay"),
    (change_the_leader, "recovery"),
    (leave_a_call_open, "termination"),
    (leave_a_session_open, "termination"),
    (leave_a_request_open, "termination"),
    *POLICY_MUTATIONS,
    *FLEET_MUTATIONS,
]


@pytest.mark.slow
def test_what_was_recorded_passes_and_exercises_the_promises(recorded: History) -> None:
    verdicts = check_history(recorded)
    assert has_passed(verdicts), [str(violation) for verdict in verdicts for violation in verdict.violations]
    assert {verdict.guarantee for verdict in verdicts if verdict.status == "not exercised"} == {
        "tenant-isolation",
        "retention",
        "no-leaks",
    }
    assert all(run.state in FINAL_STATES for run in runs_of(recorded, *RunState))


@pytest.mark.slow
@pytest.mark.parametrize(("mutation", "promise"), MUTATIONS, ids=[mutation.__name__ for mutation, _ in MUTATIONS])
def test_a_change_to_what_must_not_be_is_caught(mutation: Mutation, promise: str) -> None:
    for number in range(PICKS):
        changed = mutate(mutation, number)
        assert promise in {violation.guarantee for violation in find_violations(changed)}, number


@pytest.mark.slow
def test_a_simulated_fault_says_whom_it_hit_and_how_long(recorded: History) -> None:
    """The report draws them as bands."""
    nodes = {state.node for state in recorded.states}
    assert len(recorded.faults) == STEPS
    for fault in recorded.faults:
        words = fault.description.split()
        assert fault.node is None or (fault.node in nodes and words[1] == fault.node)
        if fault.kind == "pause":
            assert fault.until_s == pytest.approx(fault.at_s + float(words[-1].removesuffix("s")))
    assert any(fault.node for fault in recorded.faults)
