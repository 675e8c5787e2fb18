"""Mutations that corrupt a recorded history, each with the guarantee that it must violate."""

import random
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import msgspec

from chaos.checkers.convergence import REQUEST_S_MAX
from chaos.checkers.dispatch import exclusive_jobs
from chaos.history.allowances import MAINTENANCE_S
from chaos.history.conditions import RECOVERED_S
from chaos.history.events import (
    CalendarSet,
    Claimed,
    Completed,
    Finished,
    History,
    JobChanged,
    LeaderObserved,
    Observation,
    Operation,
    Pruned,
    Redriven,
    RunChanged,
    SessionEnded,
)
from chaos.history.queries import requested_definitions
from statemachine.model.health import follows_health
from statemachine.model.records import AttemptOutcome, Run, RunKind, RunState, WaitsFor

Mutation = Callable[[History, random.Random], History]


class NothingToMutate(Exception):
    """The history contains nothing that the mutation applies to."""


def pick[T](rng: random.Random, found: Sequence[T]) -> T:
    if not found:
        raise NothingToMutate
    return found[rng.randrange(len(found))]


def without[T](sequence: Sequence[T], removed: T) -> list[T]:
    return [item for item in sequence if item is not removed]


def instead[T](sequence: Sequence[T], old: T, new: T) -> list[T]:
    return [new if item is old else item for item in sequence]


def with_run(history: History, run: Run, **changes: Any) -> History:
    """Change a run on every node."""
    changed = msgspec.structs.replace(run, **changes)
    states = [replace(state, runs={**state.runs, run.run_id: changed}) for state in history.states]
    return replace(history, states=states)


def runs_of(history: History, *states: RunState) -> list[Run]:
    """Return the runs of live jobs that were released before healing and are in one of `states`."""
    jobs, healed_ms = history.states[0].jobs, history.wall_ms(history.healed_s)
    runs = history.states[0].runs.values()
    return [
        run
        for run in runs
        if run.state in states and run.release_ms < healed_ms and jobs[run.job_id].deleted_ms is None
    ]


def without_run(history: History, removed: str) -> History:
    states = [
        replace(state, runs={run_id: run for run_id, run in state.runs.items() if run_id != removed})
        for state in history.states
    ]
    return replace(history, states=states)


def drop_a_run(history: History, rng: random.Random) -> History:
    ticks = [run for run in runs_of(history, RunState.SUCCEEDED) if run.kind is RunKind.SCHEDULED]
    return without_run(history, pick(rng, ticks).run_id)


def fire_a_tick_twice(history: History, rng: random.Random) -> History:
    run = pick(rng, [run for run in runs_of(history, RunState.SUCCEEDED) if run.kind is RunKind.SCHEDULED])
    again = RunChanged(index=0, at_s=history.end_s, run_id=run.run_id, state=RunState.QUEUED)
    return replace(history, truth=[*history.truth, again])


def duplicate_a_call(history: History, rng: random.Random) -> History:
    return replace(history, calls=[*history.calls, pick(rng, history.calls)])


def move_a_call_to_another_node(history: History, rng: random.Random) -> History:
    call = pick(rng, history.calls)
    other = next(state.node for state in history.states if state.node != call.node)
    return replace(history, calls=instead(history.calls, call, replace(call, node=other)))


def lower_a_token(history: History, rng: random.Random) -> History:
    claim = pick(rng, [entry for entry in history.truth if isinstance(entry, Claimed) and entry.token > 1])
    return replace(history, truth=instead(history.truth, claim, replace(claim, token=claim.token - 1)))


def accept_a_result_twice(history: History, rng: random.Random) -> History:
    result = pick(rng, [entry for entry in history.truth if isinstance(entry, Finished) and entry.code == "ok"])
    return replace(history, truth=[*history.truth, result])


def call_with_a_stale_token(history: History, rng: random.Random) -> History:
    """Add a call with the previous token after the current one."""
    call = pick(rng, [call for call in history.calls if call.token > 1])
    zombie = replace(call, token=call.token - 1, attempt=max(call.attempt - 1, 1), at_s=call.at_s + 0.5)
    return replace(history, calls=[*history.calls, zombie])


def leave_a_run_stuck(history: History, rng: random.Random) -> History:
    """Leave a run claimed, and extend the test by a minute."""
    stuck = with_run(history, pick(rng, runs_of(history, RunState.SUCCEEDED)), state=RunState.CLAIMED)
    return replace(stuck, end_s=history.end_s + 60.0)


def mark_a_run_dead_too_early(history: History, rng: random.Random) -> History:
    """Remove all calls of a run that is dead with its retries exhausted."""
    requested = requested_definitions(history)
    run = pick(
        rng, [run for run in runs_of(history, RunState.DEAD) if run.reason == "failed" and run.job_id in requested]
    )
    return replace(history, calls=[call for call in history.calls if call.run_id != run.run_id])


def turn_a_success_into_a_failure(history: History, rng: random.Random) -> History:
    counted = {(run.run_id, run.token) for run in runs_of(history, RunState.SUCCEEDED)}
    end = pick(
        rng, [end for end in history.call_ends if (end.run_id, end.token) in counted and end.outcome == "succeeded"]
    )
    return replace(history, call_ends=instead(history.call_ends, end, replace(end, outcome="failed")))


def lose_a_job(history: History, rng: random.Random) -> History:
    created = [op for op in history.operations if op.kind == "create" and op.result == "ok"]
    removed, state = pick(rng, created).subject, pick(rng, history.states)
    jobs = {job_id: job for job_id, job in state.jobs.items() if job_id != removed}
    return replace(history, states=instead(history.states, state, replace(state, jobs=jobs)))


def diverge_a_replica(history: History, rng: random.Random) -> History:
    first, other = history.states[:2]
    diverged = replace(first, applied_index=other.applied_index, digest="another")
    return replace(history, states=instead(history.states, first, diverged))


def overlap_two_runs(history: History, rng: random.Random) -> History:
    """Let a run of a job that forbids overlap through, where it was skipped for another."""
    exclusive, runs = exclusive_jobs(history), history.states[0].runs
    changes = (one for one in history.truth if isinstance(one, RunChanged) and one.run_id in runs)
    skips = [one for one in changes if runs[one.run_id].job_id in exclusive and "overlap" in (one.reason or "")]
    skip = pick(rng, skips)
    let_through = replace(skip, state=RunState.QUEUED, reason=None, waits_for=WaitsFor.NODE)
    return replace(history, truth=instead(history.truth, skip, let_through))


def skip_without_a_reason(history: History, rng: random.Random) -> History:
    return with_run(history, pick(rng, runs_of(history, RunState.SKIPPED)), reason=None)


def delete_before_its_runs(history: History, rng: random.Random) -> History:
    delete = pick(rng, _deletes(history))
    moved = _moved(history, delete)
    assert any(call.at_s > moved.ended_s and call.job_id == delete.subject for call in history.calls)
    return replace(history, operations=instead(history.operations, delete, moved))


def delete_before_its_reads(history: History, rng: random.Random) -> History:
    seen = [
        delete
        for delete in _deletes(history)
        if any(
            op.observed is not None and delete.subject in op.observed.jobs and op.observed.stale_s == 0
            for op in history.operations
            if op.invoked_s > _moved(history, delete).ended_s
        )
    ]
    delete = pick(rng, seen)
    return replace(history, operations=instead(history.operations, delete, _moved(history, delete)))


def _deletes(history: History) -> list[Operation]:
    """Return the acknowledged deletes of jobs that have run."""
    ran = {call.job_id for call in history.calls if call.attempt == 1}
    return [op for op in history.operations if op.kind == "delete" and op.result == "ok" and op.subject in ran]


def _moved(history: History, delete: Operation) -> Operation:
    """Move the delete to just after the job's creation."""
    created = next(op for op in history.operations if op.kind == "create" and op.subject == delete.subject)
    return replace(delete, invoked_s=created.ended_s + 0.001, ended_s=created.ended_s + 0.002)


def start_after_the_session_ends(history: History, rng: random.Random) -> History:
    """End a call's session just before the call."""
    call, session_end = pick(rng, _of_ended_sessions(history))
    return replace(history, truth=instead(history.truth, session_end, replace(session_end, at_s=call.at_s - 0.1)))


def keep_running_after_the_session_ends(history: History, rng: random.Random) -> History:
    """Extend a call past the end of its session, with no outage to explain it."""
    call, session_end = pick(rng, _of_ended_sessions(history))
    ends = [
        replace(end, at_s=session_end.at_s + 2.0) if (end.run_id, end.token) == (call.run_id, call.token) else end
        for end in history.call_ends
    ]
    return replace(history, call_ends=ends, outages=[])


def _of_ended_sessions(history: History) -> list[tuple[Any, SessionEnded]]:
    session_end = {(entry.node, entry.incarnation): entry for entry in history.truth if isinstance(entry, SessionEnded)}
    claims = {(entry.run_id, entry.token): entry for entry in history.truth if isinstance(entry, Claimed)}
    ended = {(end.run_id, end.token) for end in history.call_ends}
    found = []
    for call in history.calls:
        claim = claims[call.run_id, call.token]
        if (claim.node, claim.session) in session_end and (call.run_id, call.token) in ended:
            found.append((call, session_end[claim.node, claim.session]))
    return found


def flip_a_read(history: History, rng: random.Random) -> History:
    """Make a read miss an existing job."""
    deleted = {op.subject for op in history.operations if op.kind == "delete"}
    found = [
        op
        for op in history.operations
        if op.kind == "read" and not op.local and op.observed is not None and op.observed.jobs
        if op.subject not in deleted
    ]
    read = pick(rng, found)
    nothing = Observation(applied_index=None, stale_s=0.0, jobs={})
    return replace(history, operations=instead(history.operations, read, replace(read, observed=nothing)))


def drop_a_job_from_a_list(history: History, rng: random.Random) -> History:
    deleted = {op.subject for op in history.operations if op.kind == "delete"}
    lists = [
        op
        for op in history.operations
        if op.kind == "list" and not op.local and op.observed is not None and op.observed.jobs.keys() - deleted
    ]
    listed = pick(rng, lists)
    assert listed.observed is not None
    removed = pick(rng, sorted(listed.observed.jobs.keys() - deleted))
    jobs = {job_id: job for job_id, job in listed.observed.jobs.items() if job_id != removed}
    dropped = replace(listed, observed=replace(listed.observed, jobs=jobs, applied_index=None))
    return replace(history, operations=instead(history.operations, listed, dropped))


def read_an_old_index(history: History, rng: random.Random) -> History:
    reads = [op for op in history.operations if op.observed is not None and op.observed.applied_index and not op.local]
    later = [item for item in reads if any(before.ended_s < item.invoked_s for before in reads)]
    read = pick(rng, later)
    assert read.observed is not None
    old = replace(read, observed=replace(read.observed, applied_index=1))
    return replace(history, operations=instead(history.operations, read, old))


def start_late(history: History, rng: random.Random) -> History:
    """Delay every call after recovery by 3 s."""
    since_s = history.healed_s + RECOVERED_S
    calls = [replace(call, at_s=call.at_s + 3.0) if call.at_s > since_s else call for call in history.calls]
    return replace(history, calls=calls)


def change_the_leader(history: History, rng: random.Random) -> History:
    names = [state.node for state in history.states] * 2
    later = [LeaderObserved(at_s=history.end_s - 9 + at_s, node=node, term=99) for at_s, node in enumerate(names)]
    return replace(history, leaders=[*history.leaders, *later])


def leave_a_call_open(history: History, rng: random.Random) -> History:
    end = pick(rng, [end for end in history.call_ends if end.at_s < history.end_s - 15.0])
    return replace(history, call_ends=without(history.call_ends, end), outages=[])


def leave_a_session_open(history: History, rng: random.Random) -> History:
    session_end = pick(rng, [entry for entry in history.truth if isinstance(entry, SessionEnded)])
    return replace(history, truth=without(history.truth, session_end))


def leave_a_request_open(history: History, rng: random.Random) -> History:
    old = [op for op in history.operations if history.end_s - op.invoked_s > REQUEST_S_MAX]
    request = pick(rng, old)
    return replace(
        history, operations=instead(history.operations, request, replace(request, result="info", ended_s=float("inf")))
    )


def drop_a_backfill_run(history: History, rng: random.Random) -> History:
    backfilled = [run for run in history.states[0].runs.values() if run.kind is RunKind.BACKFILL]
    return without_run(history, pick(rng, backfilled).run_id)


def lose_a_backfill(history: History, rng: random.Random) -> History:
    """Remove a backfill of a live job. Those of deleted jobs may be pruned."""
    live = {job.job_id for job in history.states[0].jobs.values() if job.deleted_ms is None}
    started = [op for op in history.operations if op.kind == "backfill" and op.result == "ok"]
    removed = pick(rng, [op for op in started if op.job_id in live]).subject
    states = [
        replace(state, backfills={key: one for key, one in state.backfills.items() if key != removed})
        for state in history.states
    ]
    return replace(history, states=states)


def miscount_a_dry_run(history: History, rng: random.Random) -> History:
    plans = [op for op in history.operations if op.planned is not None]
    plan = pick(rng, plans)
    assert plan.planned is not None
    wrong = replace(plan, planned=replace(plan.planned, count=plan.planned.count + 100))
    return replace(history, operations=instead(history.operations, plan, wrong))


def redrive_without_a_request(history: History, rng: random.Random) -> History:
    run = pick(rng, runs_of(history, RunState.SUCCEEDED))
    return replace(history, truth=[*history.truth, Redriven(index=1, at_s=1.0, run_id=run.run_id)])


def send_wrong_args(history: History, rng: random.Random) -> History:
    call = pick(rng, [call for call in history.calls if call.job_id in history.states[0].jobs])
    return replace(history, calls=instead(history.calls, call, replace(call, args='"other"')))


def with_definition(history: History, job_id: str, **fields: Any) -> History:
    """Change every definition that a job had."""
    truth = [
        replace(entry, definition=replace(entry.definition, **fields))
        if isinstance(entry, JobChanged) and entry.job_id == job_id
        else entry
        for entry in history.truth
    ]
    return replace(history, truth=truth)


def succeeded_ticks(history: History) -> list[Run]:
    return [run for run in runs_of(history, RunState.SUCCEEDED) if run.kind is RunKind.SCHEDULED]


def skip_a_catch_up_tick(history: History, rng: random.Random) -> History:
    """Give a job the `catch_up` policy, which few histories have, and make one of its ticks a misfire."""
    run = pick(rng, succeeded_ticks(history))
    history = with_definition(history, run.job_id, misfire_policy="catch_up", misfire_window_s=None)
    return with_run(history, run, state=RunState.SKIPPED, reason="misfire")


def exclude_every_day(history: History, rng: random.Random) -> History:
    """Give a job that has run a calendar that always excluded every day."""
    history = with_definition(history, pick(rng, succeeded_ticks(history)).job_id, exclude_calendars=("always",))
    always = CalendarSet(index=0, at_s=0.0, name="always", version=1, tz="UTC", spans=[(1, 3_000_000)])
    return replace(history, truth=[always, *history.truth])


def exceed_max_runs(history: History, rng: random.Random) -> History:
    """Give a job a limit that is one below its number of successes."""
    counts = Counter(run.job_id for run in succeeded_ticks(history))
    job_id = pick(rng, [job_id for job_id, count in counts.items() if count > 1])
    return with_definition(history, job_id, max_runs=counts[job_id] - 1)


def lose_a_notification(history: History, rng: random.Random) -> History:
    """Remove every delivery of one run's notifications. The checker skips recent events and redriven runs."""
    redriven = {op.subject for op in history.operations if op.kind.startswith("redrive")}
    runs = {run.run_id for run in runs_of(history, *RunState) if not redriven & {run.run_id, run.job_id}}
    sent = [
        notification
        for notification in history.notifications
        if notification.event in ("dead", "failed", "skipped") and notification.accepted and notification.run_id in runs
        if notification.at_s < history.end_s - MAINTENANCE_S
    ]
    subscribed = [op for op in sent if _notifies_every_event(history, op.job_id)]
    removed = pick(rng, subscribed).run_id
    return replace(
        history,
        notifications=[notification for notification in history.notifications if notification.run_id != removed],
    )


def _notifies_every_event(history: History, job_id: str) -> bool:
    notify = history.states[0].jobs[job_id].notify
    return notify is not None and not follows_health(notify) and notify.threshold == 1 and notify.silence_s == 0.0


def notify_the_wrong_receiver(history: History, rng: random.Random) -> History:
    """Redirect a notification whose run still exists and was not redriven, as the checker needs it for comparison."""
    redriven = {op.subject for op in history.operations if op.kind.startswith("redrive")}
    state = history.states[0]
    kept = [one for one in history.notifications if one.job_id in state.jobs and one.run_id in state.runs]
    sent = pick(rng, [one for one in kept if not {one.run_id, one.job_id} & redriven])
    return replace(
        history, notifications=instead(history.notifications, sent, replace(sent, url="http://sink.example/another"))
    )


def dispatch_to_a_node_without_the_tags(history: History, rng: random.Random) -> History:
    tagged = {run.run_id: run.run_on for run in history.states[0].runs.values() if run.run_on}
    claim = pick(rng, [entry for entry in history.truth if isinstance(entry, Claimed) and entry.run_id in tagged])
    wanted = tagged[claim.run_id].items()
    other = next(node for node, tags in history.tags.items() if not wanted <= tags.items())
    return replace(history, truth=instead(history.truth, claim, replace(claim, node=other)))


def accept_a_completion_with_a_wrong_token(history: History, rng: random.Random) -> History:
    done = pick(rng, [entry for entry in history.truth if isinstance(entry, Completed) and entry.code == "ok"])
    return replace(history, truth=[*history.truth, replace(done, token=done.token + 7)])


def lose_a_completion(history: History, rng: random.Random) -> History:
    """Change the outcome of an attempt whose completion was acknowledged."""
    done = pick(rng, [op for op in history.operations if op.kind == "complete" and op.result == "ok"])
    run = history.states[0].runs[done.subject or ""]
    attempts = [
        msgspec.structs.replace(attempt, outcome=AttemptOutcome.TIMED_OUT, token=None) for attempt in run.attempts
    ]
    return with_run(history, run, attempts=tuple(attempts))


def prune_a_run_too_early(history: History, rng: random.Random) -> History:
    run = pick(rng, runs_of(history, RunState.SUCCEEDED))
    at_s = (run.release_ms - history.epoch_ms) / 1000 + 1.0
    pruned = Pruned(index=10**6, at_s=at_s, run_id=run.run_id, job_id=run.job_id)
    return replace(history, truth=[*history.truth, pruned])


MUTATIONS: list[tuple[Mutation, str]] = [
    (drop_a_run, "no-silent-skips"),
    (fire_a_tick_twice, "one-run-per-tick"),
    (duplicate_a_call, "one-run-per-tick"),
    (move_a_call_to_another_node, "one-run-per-tick"),
    (lower_a_token, "fencing"),
    (accept_a_result_twice, "fencing"),
    (call_with_a_stale_token, "fencing"),
    (leave_a_run_stuck, "start-delay"),
    (mark_a_run_dead_too_early, "at-least-once"),
    (turn_a_success_into_a_failure, "at-least-once"),
    (lose_a_job, "durability"),
    (diverge_a_replica, "replica-agreement"),
    (overlap_two_runs, "concurrency-limits"),
    (skip_without_a_reason, "no-silent-skips"),
    (delete_before_its_runs, "effective-changes"),
    (delete_before_its_reads, "linearizable-reads"),
    (start_after_the_session_ends, "lease-safety"),
    (keep_running_after_the_session_ends, "lease-safety"),
    (flip_a_read, "linearizable-reads"),
    (drop_a_job_from_a_list, "linearizable-reads"),
    (read_an_old_index, "linearizable-reads"),
    (start_late, "start-delay"),
    (change_the_leader, "recovery"),
    (leave_a_call_open, "termination"),
    (leave_a_session_open, "termination"),
    (leave_a_request_open, "termination"),
    (drop_a_backfill_run, "no-silent-skips"),
    (lose_a_backfill, "durability"),
    (miscount_a_dry_run, "linearizable-reads"),
    (redrive_without_a_request, "at-least-once"),
    (send_wrong_args, "durability"),
    (skip_a_catch_up_tick, "no-silent-skips"),
    (exclude_every_day, "no-silent-skips"),
    (exceed_max_runs, "no-silent-skips"),
    (accept_a_completion_with_a_wrong_token, "fencing"),
    (lose_a_completion, "at-least-once"),
    (dispatch_to_a_node_without_the_tags, "placement"),
    (lose_a_notification, "notifications"),
    (notify_the_wrong_receiver, "notifications"),
    (prune_a_run_too_early, "retention"),
]
