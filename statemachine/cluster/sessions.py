"""Open, renew and end node sessions, and revoke the claims of ended ones.

A session ends by ExpireSession or when its node opens a newer one. It then stays in `ended_sessions` until all its
claims are revoked, so a new leader can finish the work. Started attempts stay with the node instead (leases.py).
"""

from functools import partial

import msgspec

from statemachine.access.grants import require_tokens, requires_tokens
from statemachine.access.tokens import create_token
from statemachine.cluster.integrity import record_report
from statemachine.cluster.leases import adopt, claimed_run_ids, claimed_runs, keep_with_node
from statemachine.cluster.pause import end_downtime
from statemachine.history.activity import sample_queue
from statemachine.history.alerts import check_alerts
from statemachine.history.lateness import scan_late_runs
from statemachine.history.rollup import roll_up
from statemachine.history.stalls import scan_stalls
from statemachine.history.task_queues import scan_task_queues
from statemachine.model.limits import RECOVERY_ROLLUP_MAX, ROLLUP_MAX
from statemachine.model.records import DISCONNECTED, Session
from statemachine.model.workers import WorkerSession, team_of
from statemachine.protocol.commands import (
    REAP_SLICE_MAX,
    CreateToken,
    ExpireSession,
    OpenSession,
    PlainReply,
    RenewSession,
    Reply,
    RetireMember,
    SessionReply,
    SuspectSession,
)
from statemachine.protocol.events import SessionEnded, SessionRenewed
from statemachine.runs.attempts.losses import revoke_claim
from statemachine.runs.overlap.promotion import resume_postponed
from statemachine.store.apply_context import EVERY_NODE, ApplyContext
from statemachine.store.keys import U64, session_prefix
from statemachine.store.sessions import NodeState, put_timeout_scale
from statemachine.store.tables import read_applied_index


def open_session(ctx: ApplyContext, command: OpenSession) -> Reply:
    """Open a session, end the node's previous one if it is still live, and adopt its started attempts."""
    node_state = ctx.node(command.node)
    latest = latest_incarnation(node_state)
    if command.incarnation <= latest:
        return PlainReply(code="stale_incarnation", detail=f"latest incarnation is {latest}")
    end_previous_session(ctx, node_state, command)
    end_downtime(ctx, command.now_ms)
    if command.requires_tokens:
        if command.first_token is not None and not requires_tokens(ctx.transaction, ctx.tables):
            create_token(ctx, CreateToken(now_ms=command.now_ms, token=command.first_token))
        require_tokens(ctx.transaction, ctx.tables)
    ctx.add_session(session_of(ctx, command))
    put_timeout_scale(ctx.transaction, ctx.tables, command.node, command.timeout_scale)
    # Adopt in this apply, or dispatch would give the slots of these attempts to other runs.
    adopt(ctx, command.node, DISCONNECTED)
    adopt(ctx, command.node, latest)
    _announce(ctx, command, 0)
    return SessionReply()


def end_previous_session(ctx: ApplyContext, node_state: NodeState | None, command: OpenSession) -> None:
    """End the session that `command` replaces, and record for `reap` which of its claims never started."""
    if node_state is not None and node_state.session.live:
        end_session(ctx, node_state)
    key, table = session_prefix(command.node, command.incarnation - 1), ctx.tables.ended_sessions
    if command.started_until_ms is not None and ctx.transaction.get(key, db=table) is not None:
        ctx.transaction.put(key, U64.pack(command.started_until_ms), db=table)


def latest_incarnation(node_state: NodeState | None) -> int:
    return DISCONNECTED if node_state is None else node_state.session.incarnation


def renewal_error(node_state: NodeState, incarnation: int, renewal: int) -> str | None:
    """Return the code that rejects a renewal, or None. A repeat of the last renewal succeeds."""
    session = node_state.session
    if incarnation < session.incarnation:
        return "stale_incarnation"
    if incarnation != session.incarnation or not session.live:
        return "unknown_session"
    return "renewed" if renewal < session.renewal else None


def is_repeat(node_state: NodeState, renewal: int) -> bool:
    """Return whether a renewal must not let heartbeats resume, because it does not defeat a pending expiry."""
    return renewal == node_state.session.renewal


def entry_index(ctx: ApplyContext) -> int:
    """Return `Session.applied_index` for a node that reports none: the index of this entry."""
    return read_applied_index(ctx.transaction, ctx.tables) + 1


def renew_session(ctx: ApplyContext, command: RenewSession) -> Reply:
    """Renew a live session of a node that has a replica."""
    if command.digest is not None:  # First, because a diverged replica may have the wrong sessions.
        record_report(ctx, command.node, command.digest)
    node_state = ctx.nodes.get(command.node)
    if node_state is None:
        return PlainReply(code="unknown_session")
    if error := renewal_error(node_state, command.incarnation, command.renewal):
        return PlainReply(code=error)
    has_peers = any(other is not node_state and other.session.live for other in ctx.nodes.values())
    node_state.session = msgspec.structs.replace(
        node_state.session,
        renewal=command.renewal,
        alone=0 if has_peers else node_state.session.alone + command.renewal - node_state.session.renewal,
        draining=command.draining,
        applied_index=command.applied_index,
        commands_failed=command.commands_failed,
        running=command.running,
        down=command.down,
        keys=command.keys,
        suspect=node_state.session.suspect and is_repeat(node_state, command.renewal),
        off_at_ms=ctx.off_at_ms(command.now_ms),
    )
    node_state.wall_ms = command.now_ms
    ctx.invalidate_clock()
    adopt(ctx, command.node, DISCONNECTED)
    run_maintenance(ctx)
    _announce(ctx, command, command.renewal)
    return SessionReply()


def run_maintenance(ctx: ApplyContext) -> None:
    """Do the background work of the state. In recovery, defer it, so that a bug cannot fail the renewal."""
    if ctx.deferred is None:
        roll_up(ctx, ROLLUP_MAX)
        scan_late_runs(ctx)
        scan_task_queues(ctx)
        scan_stalls(ctx)
        check_alerts(ctx)
        sample_queue(ctx)
        resume_postponed(ctx)
    else:
        slices = [partial(roll_up, limit=RECOVERY_ROLLUP_MAX)] * (ROLLUP_MAX // RECOVERY_ROLLUP_MAX)
        scans = [scan_late_runs, scan_task_queues, scan_stalls]
        ctx.deferred += [*slices, *scans, check_alerts, sample_queue, resume_postponed]


def suspect_session(ctx: ApplyContext, command: SuspectSession) -> Reply:
    """Stop dispatching to a session until its next logged renewal. It accepts no heartbeats meanwhile."""
    node_state = ctx.node(command.node)
    if node_state is None or command.incarnation != node_state.session.incarnation or not node_state.session.live:
        return PlainReply(code="unknown_session")
    if command.renewal < node_state.session.renewal:
        return PlainReply(code="renewed")
    node_state.session = msgspec.structs.replace(node_state.session, suspect=True)
    ctx.invalidate_clock()
    return SessionReply()


def expire_session(ctx: ApplyContext, command: ExpireSession) -> Reply:
    """End a session if it is live, and revoke one batch of its claims."""
    node_state = ctx.node(command.node)
    if node_state is None or command.incarnation > node_state.session.incarnation:
        return PlainReply(code="unknown_session")
    if command.incarnation == node_state.session.incarnation and node_state.session.live:
        if command.renewal < node_state.session.renewal:
            return PlainReply(code="renewed")
        if not node_state.session.draining:
            ctx.count("sessions_expired")
        end_session(ctx, node_state)
    return SessionReply(remaining=reap(ctx, command.node, command.incarnation))


def retire_member(ctx: ApplyContext, command: RetireMember) -> Reply:
    """Set the slots of a member's ended session to zero, unless it has opened another one since."""
    node_state = ctx.nodes.get(command.node)
    if node_state is None or node_state.session.incarnation != command.incarnation or node_state.session.live:
        return PlainReply(code="unknown_session")
    node_state.session = msgspec.structs.replace(node_state.session, slots=0)
    return PlainReply()


def end_session(ctx: ApplyContext, node_state: NodeState) -> None:
    session = node_state.session
    if session.suspect or session.draining:
        # The node was alive until moments ago, but its last logged renewal may be days old.
        node_state.wall_ms = ctx.now_ms
        if isinstance(session, WorkerSession):
            session = msgspec.structs.replace(session, renewed_ms=ctx.now_ms)
    node_state.session = msgspec.structs.replace(session, live=False)
    ctx.invalidate_clock()
    if node_state.held_due or node_state.held_ahead:
        key = session_prefix(session.node, session.incarnation)
        ctx.transaction.put(key, b"", db=ctx.tables.ended_sessions)
    ctx.emit(EVERY_NODE, SessionEnded(node=session.node, incarnation=session.incarnation))


def reap(ctx: ApplyContext, node: str, incarnation: int) -> bool:
    """Revoke or move one batch of an ended session's claims. Return whether more remain."""
    prefix = session_prefix(node, incarnation)
    if (started_until := ctx.transaction.get(prefix, db=ctx.tables.ended_sessions)) is None:
        return False
    run_ids = claimed_run_ids(ctx, prefix)
    for run in claimed_runs(ctx, prefix, run_ids):
        if not ctx.has_bulk_budget(team_of(node)):  # Nodes without a team share one.
            return True
        ctx.charge_bulk(team_of(node), run)
        if run.attempt_lease is None:
            revoke_claim(ctx, run, is_unused=bool(started_until) and run.release_ms > U64.unpack(started_until)[0])
        else:
            keep_with_node(ctx, run)
    if len(run_ids) > REAP_SLICE_MAX:
        return True
    ctx.transaction.delete(prefix, db=ctx.tables.ended_sessions)
    return False


def _announce(ctx: ApplyContext, command: OpenSession | RenewSession, renewal: int) -> None:
    ctx.emit(EVERY_NODE, SessionRenewed(node=command.node, incarnation=command.incarnation, renewal=renewal))


def session_of(ctx: ApplyContext, command: OpenSession) -> Session:
    return Session(
        node=command.node,
        incarnation=command.incarnation,
        http=command.http,
        raft=command.raft,
        slots=command.slots,
        ahead=command.ahead,
        wall_ms=command.now_ms,
        opened_ms=command.now_ms,
        applied_index=entry_index(ctx),
        off_at_ms=ctx.off_at_ms(command.now_ms),
        version=command.version,
        version_min=command.version_min,
        version_max=command.version_max,
        tzdata=command.tzdata,
        kind_slots=command.kind_slots,
        tags=command.tags,
        takes_buckets=command.takes_buckets,
        down=command.down,
        keys=command.keys,
    )
