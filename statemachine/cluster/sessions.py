"""Sessions: a node's lease, what it offers, and how its claims come back when it ends.

A session ends once, by ExpireSession or by a newer incarnation of its node. From then on it stands in `ended_sessions`
until a slice of ExpireSession finds no claim left: whoever leads finds the unfinished work there.
"""

from __future__ import annotations

from functools import partial
from itertools import islice

import msgspec

from statemachine.access.grants import require_tokens
from statemachine.history.lateness import note_late
from statemachine.history.rollup import settle
from statemachine.model.limits import RECOVERY_SETTLED_MAX, SETTLED_MAX
from statemachine.model.records import Session
from statemachine.protocol.commands import (
    REAP_SLICE_MAX,
    ExpireSession,
    OpenSession,
    PlainReply,
    RenewSession,
    Reply,
    SessionReply,
    SuspectSession,
)
from statemachine.protocol.events import SessionEnded, SessionRenewed
from statemachine.recovery.quarantine import abort_run
from statemachine.runs.losses import lose
from statemachine.store.apply_context import EVERY_NODE, ApplyContext, NodeState
from statemachine.store.keys import session_prefix


def open_session(ctx: ApplyContext, command: OpenSession) -> Reply:
    """Begin a node's newer session; an older one that still lives ends at once."""
    seat = ctx.seats.get(command.node)
    if seat is not None:
        if command.incarnation <= seat.session.incarnation:
            return PlainReply(code="stale_incarnation", detail=f"incarnation {seat.session.incarnation} was opened")
        if seat.session.live:
            _end(ctx, seat)
    if command.requires_tokens:
        require_tokens(ctx.transaction, ctx.tables)
    ctx.open_seat(_session_of(ctx, command))
    _announce(ctx, command, 0)
    return SessionReply()


def renew_session(ctx: ApplyContext, command: RenewSession) -> Reply:
    """Renew a live session. A repeat of the last renewal is granted; an older one was overtaken."""
    seat = ctx.seats.get(command.node)
    if seat is not None and command.incarnation < seat.session.incarnation:
        return PlainReply(code="stale_incarnation")
    if seat is None or command.incarnation != seat.session.incarnation or not seat.session.live:
        return PlainReply(code="unknown_session")
    if command.renewal < seat.session.renewal:
        return PlainReply(code="renewed")
    has_company = any(other is not seat and other.session.live for other in ctx.seats.values())
    seat.session = msgspec.structs.replace(
        seat.session,
        renewal=command.renewal,
        alone=0 if has_company else seat.session.alone + command.renewal - seat.session.renewal,
        draining=command.draining,
        applied_index=command.applied_index,
        commands_failed=command.commands_failed,
        running=command.running,
        down=command.down,
        suspect=False,
        off_at_ms=ctx.off_at_ms(command.now_ms),
    )
    seat.wall_ms = command.now_ms
    ctx.reread_clocks()
    _run_maintenance(ctx)
    _announce(ctx, command, command.renewal)
    return SessionReply()


def _run_maintenance(ctx: ApplyContext) -> None:
    """Do the periodic work that renewals drive. A bug in it must not fail the renewal and expire the session."""
    if ctx.deferred is None:
        settle(ctx, SETTLED_MAX)
        note_late(ctx)
    else:
        slices = [partial(settle, limit=RECOVERY_SETTLED_MAX)] * (SETTLED_MAX // RECOVERY_SETTLED_MAX)
        ctx.deferred += [*slices, note_late]


def suspect_session(ctx: ApplyContext, command: SuspectSession) -> Reply:
    """Give a session no further claims until its next renewal."""
    seat = ctx.seats.get(command.node)
    if seat is None or command.incarnation != seat.session.incarnation or not seat.session.live:
        return PlainReply(code="unknown_session")
    if command.renewal < seat.session.renewal:
        return PlainReply(code="renewed")
    seat.session = msgspec.structs.replace(seat.session, suspect=True)
    ctx.reread_clocks()
    return SessionReply()


def expire_session(ctx: ApplyContext, command: ExpireSession) -> Reply:
    """End a session, and give back a slice of its claims; also for one that has ended before."""
    seat = ctx.seats.get(command.node)
    if seat is None or command.incarnation > seat.session.incarnation:
        return PlainReply(code="unknown_session")
    if command.incarnation == seat.session.incarnation and seat.session.live:
        if command.renewal < seat.session.renewal:
            return PlainReply(code="renewed")
        if not seat.session.draining:
            ctx.count("sessions_expired")
        _end(ctx, seat)
    return SessionReply(remaining=reap(ctx, command.node, command.incarnation))


def _end(ctx: ApplyContext, seat: NodeState) -> None:
    session = seat.session
    seat.session = msgspec.structs.replace(session, live=False)
    ctx.reread_clocks()
    if seat.held_due or seat.held_ahead:
        key = session_prefix(session.node, session.incarnation)
        ctx.transaction.put(key, b"", db=ctx.tables.ended_sessions)
    ctx.emit(EVERY_NODE, SessionEnded(node=session.node, incarnation=session.incarnation))


def reap(ctx: ApplyContext, node: str, incarnation: int) -> bool:
    """Take back the next claims of an ended session; whether there are more."""
    prefix = session_prefix(node, incarnation)
    if ctx.transaction.get(prefix, db=ctx.tables.ended_sessions) is None:
        return False
    run_ids = _claimed_run_ids(ctx, prefix)
    for run_id in ctx.each(run_ids[:REAP_SLICE_MAX]):
        if ctx.is_quarantined(run_id):
            ctx.transaction.delete(prefix + run_id.encode(), db=ctx.tables.claims)
            abort_run(ctx, run_id)
            continue
        run = ctx.run(run_id)
        assert run is not None, "a claim must have its run"
        lose(ctx, run)
    if len(run_ids) > REAP_SLICE_MAX:
        return True
    ctx.transaction.delete(prefix, db=ctx.tables.ended_sessions)
    return False


def _claimed_run_ids(ctx: ApplyContext, prefix: bytes) -> list[str]:
    """The session's first claims, one more than a slice. They are listed before any is moved."""
    cursor = ctx.transaction.cursor(db=ctx.tables.claims)
    if not cursor.set_range(prefix):
        return []
    keys = islice(cursor.iternext(keys=True, values=False), REAP_SLICE_MAX + 1)
    return [key[len(prefix) :].decode() for key in keys if key.startswith(prefix)]


def _announce(ctx: ApplyContext, command: OpenSession | RenewSession, renewal: int) -> None:
    renewed = SessionRenewed(
        node=command.node, incarnation=command.incarnation, renewal=renewal, wall_ms=command.now_ms
    )
    ctx.emit(EVERY_NODE, renewed)


def _session_of(ctx: ApplyContext, command: OpenSession) -> Session:
    return Session(
        node=command.node,
        incarnation=command.incarnation,
        http=command.http,
        raft=command.raft,
        slots=command.slots,
        ahead=command.ahead,
        wall_ms=command.now_ms,
        opened_ms=command.now_ms,
        off_at_ms=ctx.off_at_ms(command.now_ms),
        version=command.version,
        tzdata=command.tzdata,
        kind_slots=command.kind_slots,
        tags=command.tags,
        takes_buckets=command.takes_buckets,
        down=command.down,
    )
