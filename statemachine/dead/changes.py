"""Keep the dead list in step with the runs that die, are redriven, are archived or expire."""

from itertools import islice, takewhile

from msgspec.structs import replace

from statemachine.dead.causes import cause_of, dead_run_of, is_summary
from statemachine.dead.index import GROUP_ROW, DeadList, DeadListStatus, DeadSlice, GroupKey, position_of
from statemachine.model.records import DeadRun, Death, Run
from statemachine.protocol.codec import encode
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import team_prefix
from statemachine.store.schedule_cursor import request_completion_check
from statemachine.store.tables import DEAD_LIST_KEY
from statemachine.store.usage import add_to_count

SLICE_SPAN = 3_600_000_000
"""The stamps that one slice can cover: one hour of the clock."""


def dead_list(ctx: ApplyContext) -> DeadList:
    return DeadList(ctx.transaction, ctx.tables)


def list_run(ctx: ApplyContext, run: Run) -> Run:
    """Add a run that has just died, and return it with its `death`."""
    if is_summary(run):
        return run
    stamp = max(dead_list(ctx).status().stamp + 1, ctx.now_ms * 1000)
    ctx.transaction.put(DEAD_LIST_KEY, encode(DeadListStatus(stamp=stamp)), db=ctx.tables.meta)
    run = replace(run, death=Death(stamp=stamp, cause=cause_of(run)))
    add(ctx, dead_run_of(run))
    return run


def unlist_run(ctx: ApplyContext, run: Run) -> None:
    """Remove a dead run that is redriven or deleted, if it is listed."""
    if not is_summary(run):
        remove(ctx, dead_run_of(run))


def add(ctx: ApplyContext, run: DeadRun) -> None:
    group, due_ms = GroupKey.of(run), int(run.run_id[:12], 16)
    added = DeadSlice(
        first=run.stamp, last=run.stamp, from_ms=due_ms, until_ms=due_ms, count=1, run_id=run.run_id, error=run.error
    )
    _put(ctx, group, added)
    _update_group(ctx, group, 1)


def remove(ctx: ApplyContext, run: DeadRun) -> bool:
    """Subtract a run from its slice. Return whether it was listed."""
    group, found = GroupKey.of(run), dead_list(ctx).slice_of(run)
    if found is None:
        return False
    if found.count == 1:
        ctx.transaction.delete(group.slice_key(found.last), db=ctx.tables.dead_slices)
    else:
        sample = None if found.run_id == run.run_id else found.run_id
        _put(ctx, group, replace(found, count=found.count - 1, run_id=sample))
    _update_group(ctx, group, -1)
    return True


def remove_through(ctx: ApplyContext, group: GroupKey, stamp: int, limit: int) -> list[DeadSlice]:
    """Delete and return up to `limit` of the group's oldest slices that have no stamp above `stamp`."""
    removed = list(islice(takewhile(lambda item: item.last <= stamp, dead_list(ctx).slices(group)), limit))
    if removed:
        ctx.transaction.delete_all([group.slice_key(item.last) for item in removed], db=ctx.tables.dead_slices)
        _update_group(ctx, group, -sum(item.count for item in removed))
    return removed


def compact(ctx: ApplyContext, run: DeadRun) -> None:
    """Merge the slice of an archived run with the previous one of the same hour, so that it needs no row of its own."""
    index, group = dead_list(ctx), GroupKey.of(run)
    if (own := index.slice_of(run)) is None:
        return
    earlier = index.slice_before(group, own.first)
    if earlier is None or earlier.first // SLICE_SPAN != own.last // SLICE_SPAN:
        return
    ctx.transaction.delete(group.slice_key(earlier.last), db=ctx.tables.dead_slices)
    merged = replace(
        own,
        first=earlier.first,
        from_ms=min(earlier.from_ms, own.from_ms),
        until_ms=max(earlier.until_ms, own.until_ms),
        count=earlier.count + own.count,
    )
    _put(ctx, group, merged)


def _put(ctx: ApplyContext, group: GroupKey, item: DeadSlice) -> None:
    ctx.transaction.put(group.slice_key(item.last), encode(item), db=ctx.tables.dead_slices)


def _update_group(ctx: ApplyContext, group: GroupKey, change: int) -> None:
    """Update the counts and the order after the group's slices have gained `change` runs."""
    transaction, tables, key = ctx.transaction, ctx.tables, group.encode()
    runs, stamp = GROUP_ROW.unpack(transaction.get(key, bytes(GROUP_ROW.size), db=tables.dead_groups))
    last = dead_list(ctx).slice_before(group)
    if last is None:
        transaction.delete(key, db=tables.dead_groups)
        request_completion_check(ctx, group.job_id)  # A finished job fails, and is kept, while it has dead runs.
    else:
        transaction.put(key, GROUP_ROW.pack(runs + change, last.last), db=tables.dead_groups)
    for team in ("", group.team):
        add_to_count(ctx.transaction, tables.dead_list_counts, team, change)
        transaction.delete(team_prefix(team) + position_of(group, stamp), db=tables.dead_group_order)
        if last is not None:
            transaction.put(team_prefix(team) + position_of(group, last.last), b"", db=tables.dead_group_order)
