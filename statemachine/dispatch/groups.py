"""Enforce the limits of concurrency groups. See "Concurrency groups" in DESIGN.md.

A group *offers* as many runs to the ready queue as its limits allow. An offer reserves nothing, so a run that no node
can take blocks no other. The limits rest only on `admits` and `take_turn`, which the dispatcher calls for each claim.

A group whose claims miss their start windows backs off, or an overloaded cluster would only claim and withdraw.
"""

from collections.abc import Iterator
from heapq import heappop, heappush
from itertools import islice, takewhile
from typing import Any

from msgspec.structs import replace

from statemachine.model.aging import aged_class
from statemachine.model.groups import Group
from statemachine.model.limits import (
    GROUP_AHEAD_MS,
    GROUP_MISSES_MAX,
    GROUP_RUNS_MAX,
    GROUP_VISITS_MAX,
    GROUP_WINDOW_DOUBLINGS_MAX,
    GROUP_WINDOW_MS,
    LATE_THRESHOLD_MS,
)
from statemachine.model.records import Run, Wait, WaitsFor
from statemachine.protocol.commands import PlainReply, WakeGroups
from statemachine.runs.abort import abort_run
from statemachine.runs.groups import with_turn
from statemachine.runs.lanes import taker_of, waiting_fields
from statemachine.runs.lifecycle import RUN_ID_AT, move_times, with_wait
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.runs.ticks.overdue import give_way
from statemachine.store.apply_context import ApplyContext
from statemachine.store.groups import CHANGED_JOBS, QueueHead
from statemachine.store.keys import LANE_END, U64, archive_key, group_key, parked_prefix


def wake_groups(ctx: ApplyContext, command: WakeGroups) -> PlainReply:
    """Do nothing: the dispatch at the end of every apply serves the groups whose timers are due."""
    return PlainReply()


def group_wait(group: Group, now_ms: int) -> Wait | None:
    """Return the limit that holds up the group's due runs, or None if it has no limit."""
    if group.paused:
        return Wait(cause="group_paused", at_ms=now_ms, about=group.name)
    if group.max_concurrent is not None and group.next_offer_us <= now_ms * 1000:
        return Wait(cause="group_concurrency", at_ms=now_ms, about=group.name, limit=group.max_concurrent)
    return None if group.max_per_s is None else Wait(cause="group_rate", at_ms=now_ms, about=group.name)


# Offers


def offer_runs(ctx: ApplyContext) -> None:
    """Move runs to the ready queue from the groups whose timers are due, and from those that this apply has changed."""
    timers = (key for key, _ in ctx.transaction.rows(b"", U64.pack(1), db=ctx.tables.group_timers))
    due = [key[U64.size :] for key in islice(takewhile(U64.pack(ctx.now_ms + 1).__gt__, timers), GROUP_VISITS_MAX)]
    budget = GROUP_RUNS_MAX
    for key in dict.fromkeys([*due, *ctx.groups.changed]):
        if budget > 0 and ctx.groups[key].is_open:
            budget -= _offer_from(ctx, key, min(budget, GROUP_RUNS_MAX // 2))


def _offer_from(ctx: ApplyContext, key: bytes, budget: int) -> int:
    """Offer the group's next runs, and return how much of the budget they used."""
    group, now_ms, used = ctx.groups[key], ctx.now_ms, 0
    room = budget if group.max_concurrent is None else group.max_concurrent - group.running
    first_ms, backoff = group.first_start_ms(now_ms), group.backoff_at(now_ms)
    gap_us = max((1000 << backoff) - group.interval_us, 0) if backoff else 0
    ctx.groups.set_timer(key, None)  # Its next timer comes after those of the groups that still wait.
    heads = _due_heads(ctx, key)
    while used < budget and room:
        group = ctx.groups[key]
        start_us = max(group.next_offer_us, first_ms * 1000)
        if start_us > (first_ms + GROUP_AHEAD_MS) * 1000 or (head := next(heads, None)) is None:
            break
        ctx.subject, used = head.run_id, used + 1
        if (run := _current_run(ctx, head.run_id, ctx.tables.group_queue, head.key)) is not None:
            _offer(ctx, group, run, start_us // 1000)
            ctx.groups.update(key, offered_us=start_us + gap_us)
            used, room = used + ctx.extra_weight(run), room - 1
        else:
            heads = _due_heads(ctx, key)  # The run may have moved to another priority.
        ctx.subject = None
    return used


def _due_heads(ctx: ApplyContext, key: bytes) -> Iterator[QueueHead]:
    """Yield the group's due runs in the dispatcher's order. The caller must take each out of the queue."""
    now_ms = ctx.now_ms

    def order(head: QueueHead) -> tuple[int, int, QueueHead]:
        return aged_class(head.class_, now_ms - head.queue_ms), head.queue_ms, head

    heap = sorted(order(head) for head in ctx.groups.heads(key) if head.queue_ms <= now_ms)
    while heap:
        yield (head := heappop(heap)[-1])
        after = next(ctx.groups.heads(key, head.key), None)
        if after is not None and after.class_ == head.class_ and after.queue_ms <= now_ms:
            heappush(heap, order(after))


def _offer(ctx: ApplyContext, group: Group, run: Run, start_ms: int) -> None:
    assert run.turn is not None
    fields = waiting_fields(ctx, run)
    is_late = start_ms - max(run.release_ms, run.created_ms) >= LATE_THRESHOLD_MS
    if is_late and (wait := group_wait(replace(group, paused=run.release_ms < group.resumed_ms), ctx.now_ms)):
        fields["waits"] = with_wait(run, wait)
    turn = run.turn
    if turn.misses > GROUP_MISSES_MAX and run.release_ms < group.punctual_ms <= ctx.now_ms:
        turn = replace(turn, misses=0)  # Otherwise a queue of such runs would start only two a second.
    move_times(ctx, run, replace(run, waits_for=taker_of(fields["lane"]), release_ms=start_ms, turn=turn, **fields))


def _current_run(ctx: ApplyContext, run_id: str, table: Any, row: bytes) -> Run | None:
    """Return the run of a queue's row. If it must not start as it is, move or end the run instead."""
    ctx.items += 1
    if ctx.is_quarantined(run_id):
        ctx.transaction.delete(row, db=table)
        abort_run(ctx, run_id)
        return None
    run = ctx.run(run_id)
    assert run is not None and run.waits_for is WaitsFor.GROUP, "a listed run must wait for its group"
    if is_superseded(ctx, run):
        supersede(ctx, run)
        return None
    job = ctx.job(run.job_id)
    assert job is not None, "the runs of a deleted job are superseded"
    return None if give_way(ctx, job, run) else run


# Claims


def admits(ctx: ApplyContext, run: Run, *, by_ms: int | None = None) -> bool:
    """Return whether a run in the ready queue may be claimed: its job has no group, or the group has room.

    `by_ms` is the latest start time that the holder can wait for.
    """
    job = ctx.job(run.job_id)
    assert job is not None, "the runs of a deleted job are superseded"
    if run.turn is None or run.turn.group != job.group:
        return run.turn is None and job.group is None
    group = ctx.groups[group_key(run.team, run.turn.group)]
    # Runs that have waited for a node come on top of the offers.
    last_ms = by_ms or group.first_start_ms(ctx.now_ms) + GROUP_AHEAD_MS + GROUP_WINDOW_MS
    return group.is_open and _start_us(ctx, group, run) <= last_ms * 1000 and not _would_overtake(ctx, group, run)


def _would_overtake(ctx: ApplyContext, group: Group, run: Run) -> bool:
    """Return whether an earlier run of the same priority has gone back to the group's queue since this one's offer."""
    heads = ctx.groups.heads(group_key(group.team, group.name))
    place = run.place_ms, run.run_id
    return any(head.class_ == 9 - run.priority and (head.queue_ms, head.run_id) < place for head in heads)


def take_turn(ctx: ApplyContext, run: Run, token: int) -> dict[str, Any]:
    """Give an admitted run its group's next start time, and return the fields that its claim sets."""
    assert run.turn is not None
    key = group_key(run.team, run.turn.group)
    group = ctx.groups[key]
    turn = replace(run.turn, is_awaited=group.max_concurrent is not None, is_lock=group.max_concurrent == 1)
    if group.max_per_s is None:
        return {"turn": turn}
    start_us = _start_us(ctx, group, run)
    # A slow log or a fast clock could make a run miss every window. A longer one delays the next start by as much.
    window_ms = GROUP_WINDOW_MS << min(max(turn.misses - GROUP_MISSES_MAX, 0), GROUP_WINDOW_DOUBLINGS_MAX)
    claimed_us = start_us + (window_ms - GROUP_WINDOW_MS) * 1000
    ctx.groups.update(key, claimed_us=claimed_us, previous_us=group.claimed_us, claimed_token=token)
    return {"turn": replace(turn, until_ms=start_us // 1000 + window_ms), "release_ms": start_us // 1000}


def _start_us(ctx: ApplyContext, group: Group, run: Run) -> int:
    earliest_us = 0 if group.max_per_s is None else group.claimed_us + group.interval_us
    return max(earliest_us, run.release_ms * 1000, ctx.now_ms * 1000)


def rejoin(ctx: ApplyContext, run: Run) -> None:
    """Move a queued run to its place in the queue of its job's group, or to the ready queue if the job has none."""
    move_times(ctx, run, with_turn(ctx, replace(run, **waiting_fields(ctx, run))))


# Job changes


def revisit_changed_jobs(ctx: ApplyContext) -> None:
    """Supersede or move the waiting runs of changed jobs, because a paused or slow group may never reach them."""
    for row in outdated_rows(ctx, ctx.tables.group_timers, ctx.tables.group_queue_by_job):
        _current_run(ctx, RUN_ID_AT["group_queue_by_job"](row), ctx.tables.group_queue_by_job, row)


def outdated_rows(ctx: ApplyContext, timer_table: Any, by_job: Any) -> Iterator[bytes]:
    """Yield some keys of `by_job` for old versions of the jobs under CHANGED_JOBS. The caller must remove each."""
    transaction = ctx.transaction
    timers = list(islice(transaction.rows(CHANGED_JOBS, db=timer_table), GROUP_VISITS_MAX))
    for job_id in ctx.each([key[U64.size :].decode() for key, _ in timers]):
        job, share = None if ctx.is_quarantined(job_id) else ctx.job(job_id), GROUP_RUNS_MAX // len(timers)
        if job is not None and job.quarantine is not None:
            continue  # `is_quarantined` may know it only from the next apply on.
        end = LANE_END if job is None else archive_key(job_id, job.version)
        rows = (key for key, _ in transaction.rows(parked_prefix(job_id), db=by_job))
        outdated = list(islice(takewhile(end.__gt__, rows), share))
        yield from outdated
        if len(outdated) < share:
            transaction.delete(CHANGED_JOBS + job_id.encode(), db=timer_table)
