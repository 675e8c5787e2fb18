"""Track the runs of concurrency groups: their rows in a group's queue, and the group's counts."""

from collections.abc import Iterator

from msgspec.structs import replace

from statemachine.model.limits import GROUP_BACKOFF_MAX, GROUP_MISSES_MAX, GROUP_WINDOW_MS
from statemachine.model.records import GroupTurn, Run, RunState, WaitsFor
from statemachine.protocol.commands import Withdraw
from statemachine.runs.lanes import taker_of
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import U64, archive_key, group_key, is_backfill_id

_READY = (WaitsFor.GROUP, WaitsFor.NODE, WaitsFor.TASK_WORKER)
"""The values of `waits_for` for a run that neither its job nor its destination holds back."""


def with_turn(ctx: ApplyContext, run: Run) -> Run:
    """Return a run with the `turn` for the state that it enters.

    A ready run waits for its job's current group or, without one, for whatever takes the runs of its lane.
    """
    turn = run.turn
    if turn is not None and turn.misses > GROUP_MISSES_MAX:
        _note_start(ctx, run)
    if run.state is RunState.CLAIMED or run.state is RunState.RUNNING:
        return run
    if run.waits_for is WaitsFor.DESTINATION:
        return replace(run, turn=None, release_ms=run.ready_ms)
    if run.waits_for not in _READY:
        return run if turn is None else replace(run, turn=None)
    job = ctx.job(run.job_id)
    if job is None or job.group is None:
        taker = taker_of(run.lane)
        is_unchanged = turn is None and run.waits_for is taker
        return run if is_unchanged else replace(run, waits_for=taker, turn=None, release_ms=run.ready_ms)
    release_ms, misses = run.ready_ms, 0 if turn is None else turn.misses
    if misses > GROUP_MISSES_MAX and job.version == run.job_version:  # It must not use up every start time.
        release_ms = run.release_ms
    turn = GroupTurn(group=job.group, job_version=job.version, ready_ms=run.ready_ms, misses=misses)
    return replace(run, waits_for=WaitsFor.GROUP, turn=turn, release_ms=release_ms)


def queue_rows(run: Run) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the (table, key, value) of the rows of a run that waits for its group."""
    assert run.turn is not None
    run_id, position = run.run_id.encode(), bytes((9 - run.priority,)) + U64.pack(run.queue_ms)
    yield "group_queue", group_key(run.team, run.turn.group) + position + run_id, b""
    kind = bytes((is_backfill_id(run.run_id),))  # Backfills sort last, because they make no job late.
    yield "group_queue_by_job", archive_key(run.job_id, run.turn.job_version) + kind + run_id, b""


def index_turn(ctx: ApplyContext, run: Run, change: int) -> None:
    """Add a run to its group's queue or running count (+1), or remove it (-1). In the ready queue, it is in neither."""
    assert run.turn is not None
    key = group_key(run.team, run.turn.group)
    if run.waits_for is WaitsFor.GROUP:
        for table, row, value in queue_rows(run):
            if change > 0:
                ctx.transaction.put(row, value, db=getattr(ctx.tables, table))
            else:
                ctx.transaction.delete(row, db=getattr(ctx.tables, table))
        ctx.groups.update(key, waiting=ctx.groups[key].waiting + change)
    elif run.state is not RunState.QUEUED:
        ctx.groups.update(key, running=ctx.groups[key].running + change)


def return_start_time(ctx: ApplyContext, run: Run, command: Withdraw) -> Run:
    """Let the group reuse the start time of a withdrawn claim if it was the last. Back off if it was missed."""
    turn = run.turn
    if turn is None or turn.until_ms is None:
        return run
    key = group_key(run.team, turn.group)
    if (group := ctx.groups[key]).claimed_token == run.token:
        ctx.groups.update(key, claimed_us=group.previous_us, offered_us=0)
    if command.now_ms < turn.until_ms:
        return run
    if not (run.claimed_ms or 0) < group.backoff_ms <= ctx.now_ms:  # An older claim says nothing about this level.
        level = min(group.backoff_at(ctx.now_ms) + 1, GROUP_BACKOFF_MAX)
        lead = group.lead_at(ctx.now_ms)
        # If the claim was not early despite a lead, its node takes no early claims, and a longer lead only delays.
        may_help = command.reason is not None and (not lead or (run.claimed_ms or 0) < run.release_ms)
        lead = min(lead + may_help, level)
        ctx.groups.update(key, backoff=level, backoff_without_lead=level - lead, backoff_ms=ctx.now_ms)
    return replace(run, turn=replace(turn, misses=turn.misses + 1))


def _note_start(ctx: ApplyContext, run: Run) -> None:
    """Note if a run of a group did not need its longer window: whatever made the runs miss theirs has passed."""
    assert run.turn is not None
    if run.started_ms is not None and run.started_ms < run.release_ms + GROUP_WINDOW_MS:
        ctx.groups.update(group_key(run.team, run.turn.group), punctual_ms=run.started_ms)
