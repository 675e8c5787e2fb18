"""Set the cluster clock, and record or accept a jump of the members' wall clocks."""

from msgspec.structs import replace

from statemachine.cluster.pause import rewind_pause
from statemachine.cluster.sessions import run_maintenance
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, TIME_MS_MAX
from statemachine.model.timekeeping import Timekeeping, gaps_before, passed_until_ms, with_gap
from statemachine.protocol.commands import AcceptClock, PlainReply, SetClock
from statemachine.protocol.events import ClockSet
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.interruptions import cut_interruptions


def set_clock(ctx: ApplyContext, command: SetClock) -> PlainReply:
    """Move the cluster clock to the leader's time. It moves back only in a step."""
    before = ctx.timekeeping or Timekeeping()
    if command.epoch != before.epoch:
        return PlainReply(code="version_conflict")
    now_ms = command.now_ms
    if ctx.timekeeping is not None and not command.step_ms:
        now_ms = max(now_ms, ctx.clock_ms or 0)
    _move(ctx, replace(before, jump=command.jump, disputed_ms=command.disputed_ms), now_ms, command.step_ms)
    for node_state in ctx.nodes.values():
        if node_state.session.node in command.synced:
            node_state.session = replace(node_state.session, off_at_ms=None)
    run_maintenance(ctx)  # An idle cluster logs few renewals.
    return PlainReply()


def accept_clock(ctx: ApplyContext, _: AcceptClock) -> PlainReply:
    """Step the cluster clock to the members' wall clocks."""
    timekeeping = ctx.timekeeping
    if timekeeping is None or timekeeping.jump is None:
        return PlainReply(code="no_clock_jump")
    step_ms = timekeeping.jump.offset_ms
    _move(ctx, replace(timekeeping, jump=None), min(max(ctx.now_ms + step_ms, 0), TIME_MS_MAX), step_ms)
    return PlainReply()


def _move(ctx: ApplyContext, timekeeping: Timekeeping, now_ms: int, step_ms: int) -> None:
    from_ms, gaps = ctx.clock_ms or now_ms, gaps_before(timekeeping.gaps, now_ms)
    if step_ms < 0:
        until_ms = passed_until_ms(timekeeping.gaps, now_ms, max(now_ms - step_ms, timekeeping.repeated_until_ms))
        timekeeping = replace(timekeeping, repeated_until_ms=until_ms)
    timekeeping = replace(
        timekeeping, gaps=with_gap(gaps, from_ms, now_ms) if now_ms - from_ms > CLOCK_SKEW_MAX_MS else gaps
    )
    if step_ms:
        timekeeping = replace(timekeeping, epoch=timekeeping.epoch + 1, step_ms=step_ms)
        rewind_pause(ctx, now_ms)
        ctx.groups.shift_times(step_ms)
        cut_interruptions(ctx.transaction, ctx.tables, now_ms)
    if timekeeping != ctx.timekeeping:
        ctx.emit(EVERY_NODE, ClockSet(step_ms=step_ms))
    ctx.set_clock(now_ms, timekeeping)
