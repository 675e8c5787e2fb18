"""Dismiss dead runs: on request, and when retention has expired them. The runs themselves do not change."""

from collections.abc import Iterator
from itertools import chain, islice, takewhile

from statemachine.dead.causes import dead_run_of
from statemachine.dead.changes import dead_list, remove, remove_through
from statemachine.dead.index import DeadList, GroupKey, dismissal_key, groups_prefix
from statemachine.model.limits import DISMISS_COST_MAX, DISMISS_GROUP_COST
from statemachine.model.records import Job, RunState
from statemachine.protocol.commands import DismissReply, DismissRun, DismissRuns, PlainReply, Reply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import SEPARATOR, U64, parse_run_id
from statemachine.store.manifest import read_history_status
from statemachine.store.tables import Tables


def dismiss_run(ctx: ApplyContext, command: DismissRun) -> Reply:
    """Remove one run from the dead list, unless it has been redriven since the proposer read it."""
    run = command.run
    if parse_run_id(run.run_id) is None:
        return PlainReply(code="unknown_run")
    stored = ctx.run(run.run_id)
    if stored is None and command.sequence != read_history_status(ctx.transaction, ctx.tables).sequence:
        return PlainReply(code="version_conflict")
    if stored is not None and (stored.state is not RunState.DEAD or dead_run_of(stored) != run):
        return PlainReply(code="illegal_state", detail=stored.state.value)
    if not remove(ctx, run):
        return DismissReply()
    ctx.transaction.put(dismissal_key(run), b"", db=ctx.tables.dismissed_runs)
    return DismissReply(dismissed=1)


def dismiss_runs(ctx: ApplyContext, command: DismissRuns) -> Reply:
    """Remove the oldest slices of the selected groups, within DISMISS_COST_MAX."""
    prefix = groups_prefix(command.team, command.job_id, None if command.groups else command.cause)
    budget, runs = DISMISS_COST_MAX, 0
    named = [GroupKey(command.team, job_id, cause) for job_id, cause in command.groups]
    stored = islice(dead_list(ctx).group_keys(prefix, command.start), budget // DISMISS_GROUP_COST + 1)
    for group in named or list(stored):
        if not ctx.transaction.has_prefix(group.encode(), db=ctx.tables.dead_groups):
            continue  # The keys of slices have no team, so another team's job would otherwise lose them.
        removed = remove_through(ctx, group, command.as_of, budget)
        runs += sum(item.count for item in removed)
        budget -= len(removed) + DISMISS_GROUP_COST
        if budget <= 0:
            return DismissReply(dismissed=runs, start=group.encode()[len(prefix) :])
    return DismissReply(dismissed=runs)


# Retention. Archived runs expire without a command of their own, so their rows here are deleted by age.


def count_expired(
    transaction: Transaction, tables: Tables, job: Job, before_ms: int, limit: int = DISMISS_COST_MAX
) -> int:
    """Return the number of rows that `delete_expired` would delete, up to `limit`."""
    index, stamp = DeadList(transaction, tables), before_ms * 1000
    groups = index.group_keys(groups_prefix(job.team, job.job_id))
    slices = (item for group in groups for item in takewhile(lambda item: item.last < stamp, index.slices(group)))
    return sum(1 for _ in islice(chain(slices, _dismissals(transaction, tables, job, stamp)), limit))


def delete_expired(ctx: ApplyContext, job: Job, before_ms: int) -> None:
    """Delete a bounded number of the job's rows for runs that died before a time."""
    stamp = before_ms * 1000
    index, budget = dead_list(ctx), DISMISS_COST_MAX
    for group in list(index.group_keys(groups_prefix(job.team, job.job_id))):
        budget -= len(remove_through(ctx, group, stamp - 1, budget))
    keys = list(islice(_dismissals(ctx.transaction, ctx.tables, job, stamp), budget))
    ctx.transaction.delete_all(keys, db=ctx.tables.dismissed_runs)


def _dismissals(transaction: Transaction, tables: Tables, job: Job, before: int) -> Iterator[bytes]:
    """Yield the keys of the job's dismissals that are older than a stamp and than all of its slices."""
    index = DeadList(transaction, tables)
    firsts = (next(index.slices(group)).first for group in index.group_keys(groups_prefix(job.team, job.job_id)))
    prefix = job.job_id.encode() + SEPARATOR
    end = prefix + U64.pack(max(min([before, *firsts]), 0))
    return takewhile(lambda key: key < end, (key for key, _ in transaction.rows(prefix, db=tables.dismissed_runs)))
