"""Pause and resume the whole cluster.

A paused cluster fires no ticks and dispatches no runs. Ticks stay in the `due` index, so after a resume each job's
misfire policy applies to them, as after an outage.
"""

from msgspec.structs import replace

from statemachine.model.grace import DOWNTIME_MS_MAX
from statemachine.model.limits import FENCING_TOKENS_SKIPPED, GROUP_TOKENS_SKIPPED
from statemachine.model.records import ClusterPause, Downtime, Scheduling
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import PauseCluster, PlainReply, Reply, ResumeCluster
from statemachine.protocol.events import ClusterPaused
from statemachine.store.apply_context import EVERY_NODE, ApplyContext, read_clock_ms, read_scheduling
from statemachine.store.checksums import Transaction
from statemachine.store.interruptions import read_cluster_pauses, with_interruption
from statemachine.store.tables import GROUP_TOKEN_KEY, INTERRUPTIONS_KEY, SCHEDULING_KEY, Tables


def pause_cluster(ctx: ApplyContext, command: PauseCluster) -> Reply:
    """Pause the cluster. A paused cluster keeps its original time and reason."""
    if ctx.scheduling.pause is None:
        pause = ClusterPause(since_ms=ctx.now_ms, reason=command.reason, by=ctx.caller)
        _put(ctx, replace(ctx.scheduling, pause=pause))
        ctx.emit(EVERY_NODE, ClusterPaused())
    return PlainReply()


def resume_cluster(ctx: ApplyContext, command: ResumeCluster) -> Reply:
    """Resume the cluster. A cluster that is not paused is left unchanged."""
    pause = ctx.scheduling.pause
    if pause is None:
        return PlainReply()
    if ctx.is_clock_skewed(command.now_ms):
        # The cluster clock of a restored cluster starts at the time of the backup, so too few ticks would be skipped.
        return PlainReply(code="clock_off")
    earlier = read_cluster_pauses(ctx.transaction, ctx.tables)
    past = with_interruption(
        earlier, "cluster_paused", since_ms=pause.since_ms, until_ms=ctx.now_ms, by=pause.by, reason=pause.reason
    )
    ctx.transaction.put(INTERRUPTIONS_KEY, encode(past), db=ctx.tables.meta)
    skip_until_ms = ctx.now_ms if command.skip_missed else ctx.scheduling.skip_until_ms
    _put(ctx, replace(ctx.scheduling, pause=None, skip_until_ms=skip_until_ms))
    return PlainReply()


def begin_downtime(transaction: Transaction, tables: Tables) -> None:
    """Note that the cluster was stopped for a conversion. A paused cluster would not have fired its ticks anyway."""
    scheduling = read_scheduling(transaction, tables)
    if scheduling.pause is None:
        downtime = Downtime(since_ms=read_clock_ms(transaction, tables) or 0)
        transaction.put(SCHEDULING_KEY, encode(replace(scheduling, downtime=downtime)), db=tables.meta)


def end_downtime(ctx: ApplyContext, now_ms: int) -> None:
    """Note that a member is back, if it is the first since a conversion."""
    downtime = ctx.scheduling.downtime
    if downtime is not None and downtime.until_ms is None:
        is_outage = now_ms - downtime.since_ms > DOWNTIME_MS_MAX
        _put(ctx, replace(ctx.scheduling, downtime=None if is_outage else replace(downtime, until_ms=now_ms)))


def rewind_pause(ctx: ApplyContext, now_ms: int) -> None:
    """Keep a pause, or a resume with `skip_missed`, out of the future after the cluster's time has stepped back."""
    if ctx.scheduling.skip_until_ms > now_ms:
        _put(ctx, replace(ctx.scheduling, skip_until_ms=now_ms))
    if (pause := ctx.scheduling.pause) is not None and pause.since_ms > now_ms:
        _put(ctx, replace(ctx.scheduling, pause=replace(pause, since_ms=now_ms)))


def pause_restored(transaction: Transaction, tables: Tables, reason: str) -> None:
    """Pause a state that no node is using. The result depends only on the state and `reason`."""
    pause = ClusterPause(since_ms=read_clock_ms(transaction, tables) or 0, reason=reason, restored=True)
    transaction.put(SCHEDULING_KEY, encode(replace(read_scheduling(transaction, tables), pause=pause)), db=tables.meta)


def skip_fencing_tokens(transaction: Transaction, tables: Tables) -> None:
    """Skip the fencing tokens that the lost part of the history may have issued. No node may be using the state."""
    scheduling = read_scheduling(transaction, tables)
    floor = scheduling.token_floor + FENCING_TOKENS_SKIPPED
    if (last := transaction.number(GROUP_TOKEN_KEY, tables.meta)) or transaction.count(tables.groups):
        floor = max(floor, last) + GROUP_TOKENS_SKIPPED
    skipped = replace(scheduling, token_floor=floor)
    transaction.put(SCHEDULING_KEY, encode(skipped), db=tables.meta)


def _put(ctx: ApplyContext, scheduling: Scheduling) -> None:
    ctx.scheduling = scheduling
    ctx.transaction.put(SCHEDULING_KEY, encode(scheduling), db=ctx.tables.meta)
