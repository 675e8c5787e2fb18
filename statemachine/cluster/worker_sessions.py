"""Authorize the commands of stateless workers, and open, renew and forget their sessions.

A member proposes these commands for the workers that are connected to it. A worker is not trusted: it may act only for
a node id that its token owns, and only on the runs that this node holds. See "Workers" in DESIGN.md.
"""

import math
import re
from collections.abc import Callable
from functools import partial

from msgspec.structs import asdict, replace

from statemachine.access.tokens import find_token, is_worker_token
from statemachine.cluster.leases import adopt
from statemachine.cluster.sessions import (
    end_previous_session,
    entry_index,
    is_repeat,
    latest_incarnation,
    renewal_error,
    session_of,
)
from statemachine.model.fair_share import within_share
from statemachine.model.limits import (
    RETRY_AFTER_MAX_S,
    TEAM_WORKER_POOLS_MAX,
    WORKER_INCARNATION_MAX,
    WORKER_POOLS_MAX,
    WORKERS_MAX,
)
from statemachine.model.records import DISCONNECTED, FINAL_STATES, Run, Token
from statemachine.model.targets import KubernetesTarget, target_types_at
from statemachine.model.workers import WorkerPool, WorkerSession, may_hold, name_of, worker_id
from statemachine.protocol import commands as c
from statemachine.protocol.codec import Undecodable, command_version, decode_command
from statemachine.runs.ticks.creation import definition_at
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import SEPARATOR
from statemachine.store.sessions import NodeState, WorkerState, pool_id_of, put_timeout_scale

_Report = c.Start | c.Finish | c.Withdraw | c.Abandon | c.Detach
_MALFORMED = c.PlainReply(code="malformed", detail="not a command that this worker may send")


def worker_request(
    ctx: ApplyContext, request: c.WorkerRequest, handle: Callable[[ApplyContext, c.Command], c.Reply]
) -> c.Reply:
    """Apply a worker's command with `handle` if the worker may send it, and return its reply."""
    if command_version(request.command) > ctx.version:
        return c.PlainReply(code="upgrade_required")
    token = find_token(ctx, request.token_id)
    if token is None or not token.admits_workers(ctx.now_ms):
        return c.PlainReply(code="unknown_token")
    try:
        command = decode_command(request.command)
    except Undecodable:
        return _MALFORMED
    name = name_of(request.node)
    if isinstance(command, c.OpenSession) and command.node == name:
        if request.node != worker_id(name, token, partial(_session_of_worker, ctx)):
            return c.PlainReply(code="node_taken", detail="this token may not use this node ID")
        return _open(ctx, replace(command, node=request.node, http=request.http), token)
    worker = ctx.workers.get(request.node)
    if worker is None or worker.session.token_id != token.token_id:
        return c.PlainReply(code="unknown_session")
    if isinstance(command, _Report):
        run = ctx.run(command.run_id)
        # An earlier worker may have had this id. The reply must not show that a run outside the token's reach exists.
        if run is None or not may_hold(token, run):
            return c.PlainReply(code="unknown_run")
        if run.node != request.node:
            ctx.count("fenced_writes")
            return c.PlainReply(code="fenced")
        if _exceeds_job_limits(ctx, run, command) or _names_foreign_job(ctx, run, command):
            return _MALFORMED
        return handle(ctx, command)
    if isinstance(command, c.ReportStall):
        run = ctx.run(command.run_id)
        if run is None or run.node != request.node or run.state in FINAL_STATES or not may_hold(token, run):
            return c.PlainReply(code="fenced")
        return handle(ctx, command)
    if isinstance(command, c.ExpireSession) and command.node == name:
        return handle(ctx, replace(command, node=request.node))
    return _MALFORMED


def _session_of_worker(ctx: ApplyContext, node: str) -> WorkerSession | None:
    return None if (worker := ctx.workers.get(node)) is None else worker.session


def _names_foreign_job(ctx: ApplyContext, run: Run, report: _Report) -> bool:
    """Return whether a Start would make the node that takes over look outside the namespace of the run's job."""
    remote = report.lease.remote if isinstance(report, c.Start) and report.lease is not None else None
    if remote is None or run.attempt_lease is not None:  # A later Start cannot change the lease.
        return False
    job = definition_at(ctx, run.job_id, run.job_version)
    namespace, _, name = remote.partition("/")
    is_own = job is not None and isinstance(job.target, KubernetesTarget) and job.target.namespace == namespace
    return not (is_own and re.fullmatch(r"[a-z0-9-]{1,63}", name))


def _exceeds_job_limits(ctx: ApplyContext, run: Run, report: _Report) -> bool:
    """Return whether a report asks for a lease or retry delay that the job does not allow.

    A long one would outlast a revoked token, and a retry in the past would jump the queue.
    """
    if isinstance(report, c.Start) and report.lease is not None:
        asked_ms = {"lease": report.lease.length_ms}
    elif isinstance(report, c.Detach):
        asked_ms = {"timeout": report.left_ms, "retry": report.backoff_ms}
    elif isinstance(report, c.Finish) and report.retry_at_ms is not None:
        asked_ms = {"retry": report.retry_at_ms - report.now_ms}
    else:
        return False
    if min(asked_ms.values()) < 0:
        return True
    job = definition_at(ctx, run.job_id, run.job_version)
    if job is None:
        return False
    retry_s = max(job.backoff_max_s * (1 + job.backoff_jitter), RETRY_AFTER_MAX_S)
    limits_s = {"lease": job.lease_s, "timeout": job.timeout_s, "retry": retry_s}
    return any(value > math.ceil(limits_s[name] * 1000) for name, value in asked_ms.items())


def _open(ctx: ApplyContext, command: c.OpenSession, token: Token) -> c.Reply:
    """Open a worker's session. Only its capacity, tags, versions and timeout scale are taken from the command."""
    node, previous = command.node, ctx.node(command.node)
    is_own = isinstance(previous, WorkerState) and previous.session.token_id == token.token_id
    if not (previous is None or is_own or _has_left(ctx, previous)):
        return c.PlainReply(code="node_taken")
    if not command.version_min <= ctx.version <= command.version_max:
        detail = f"this worker does not support cluster version {ctx.version}; run the members' release on it"
        return c.PlainReply(code="upgrade_required", detail=detail)
    latest = latest_incarnation(previous)
    if not latest < command.incarnation <= WORKER_INCARNATION_MAX:
        return c.PlainReply(code="stale_incarnation", detail=f"latest incarnation is {latest}")
    pool = WorkerPool(
        token_id=token.token_id,
        team=token.team,
        required_tags=token.tags,
        tags=dict(sorted((command.tags | token.tags).items())),
        kind_slots=dict(sorted(command.kind_slots.items())),
    )
    if error := _limit_error(ctx, pool, is_new_worker=not is_own):
        return c.PlainReply(code="workers_limit", detail=error)
    end_previous_session(ctx, previous, command)
    session = WorkerSession(
        **asdict(replace(session_of(ctx, command), raft="", takes_buckets=False, keys=None, tags=pool.tags)),
        token_id=token.token_id,
        pool_id=pool_id_of(pool),
        renewed_ms=ctx.now_ms,
        kinds_known=len(target_types_at(ctx.version)),
    )
    ctx.add_worker(replace(session, off_at_ms=_off_at_ms(ctx, command.now_ms)), pool)
    put_timeout_scale(ctx.transaction, ctx.tables, node, command.timeout_scale)
    adopt(ctx, node, DISCONNECTED)
    adopt(ctx, node, latest)
    return c.SessionReply()


def _has_left(ctx: ApplyContext, node_state: NodeState) -> bool:
    """Return whether a node has left for good, so that another token may use its id."""
    if not _is_idle_worker(ctx, node_state):
        return False
    session = node_state.session
    return not isinstance(session, WorkerSession) or session.draining or not is_worker_token(ctx, session.token_id)


def _is_idle_worker(ctx: ApplyContext, node_state: NodeState) -> bool:
    """Return whether this is a node without a Raft address that has neither a live session nor a claim."""
    session = node_state.session
    if session.live or session.raft or session.takes_buckets:
        return False
    return not ctx.transaction.has_prefix(session.node.encode() + SEPARATOR, db=ctx.tables.claims)


def _limit_error(ctx: ApplyContext, pool: WorkerPool, *, is_new_worker: bool) -> str | None:
    """Check the limits. Teams, and tokens without a team, share them, so that none can lock out the others."""
    pools = ctx.workers.pools
    own = [other for other in pools.values() if other.tenant == pool.tenant]
    owner, may_take = ("team" if pool.team else "token"), partial(within_share, use_reserve=pool.team is None)
    held, used = (sum(other.totals.known for other in some) for some in (own, pools.values()))
    if is_new_worker and not may_take(held=held, used=used, capacity=WORKERS_MAX):
        return f"this {owner} has {held} workers, including those that stopped in the last ten minutes; retry later"
    if pool_id_of(pool) not in pools and (
        (pool.team is not None and len(own) >= TEAM_WORKER_POOLS_MAX)
        or not may_take(held=len(own), used=len(pools), capacity=WORKER_POOLS_MAX)
    ):
        return (
            f"this {owner} has reached its limit of {len(own)} worker pools (combinations of token, tags and slot "
            "limits per target type); remove any --tag that differs between workers, such as a host name. "
            "A pool counts until ten minutes after its last worker has stopped"
        )
    return None


def renew_workers(ctx: ApplyContext, command: c.RenewWorkers) -> c.RenewWorkersReply:
    """Renew each session like RenewSession, and return one code per renewal."""
    is_valid = {token_id: is_worker_token(ctx, token_id) for token_id in {item.token_id for item in command.renewals}}
    codes = [
        _renew(ctx, item, command.http) if is_valid[item.token_id] else "unknown_token" for item in command.renewals
    ]
    return c.RenewWorkersReply(codes=tuple(codes))


def _renew(ctx: ApplyContext, item: c.WorkerRenewal, http: str) -> str:
    worker = ctx.workers.get(item.node)
    if worker is None or worker.session.token_id != item.token_id:
        return "unknown_session"
    if error := renewal_error(worker, item.incarnation, item.renewal):
        return error
    if worker.session.version_max < ctx.version:
        return "upgrade_required"
    worker.wall_ms, repeats = item.wall_ms, is_repeat(worker, item.renewal)
    worker.session = replace(
        worker.session,
        renewal=item.renewal,
        wall_ms=item.wall_ms,
        draining=item.draining,
        running=item.running,
        down=item.down,
        suspect=worker.session.suspect and repeats,
        applied_index=worker.session.applied_index if repeats else entry_index(ctx),
        off_at_ms=_off_at_ms(ctx, item.wall_ms),
        http=http,
        renewed_ms=ctx.now_ms,
        kinds_known=len(target_types_at(ctx.version)),
    )
    if worker.teams:
        adopt(ctx, item.node, DISCONNECTED)
    return "ok"


def _off_at_ms(ctx: ApplyContext, wall_ms: int) -> int | None:
    return ctx.clock_ms if ctx.is_clock_skewed(wall_ms) else None


def forget_workers(ctx: ApplyContext, command: c.ForgetWorkers) -> c.PlainReply:
    """Delete every trace of the listed workers, unless they hold a claim or have opened a session since."""
    transaction, tables = ctx.transaction, ctx.tables
    for node, incarnation in command.sessions:
        node_state = ctx.node(node)
        if node_state is None or node_state.session.incarnation != incarnation or not _is_idle_worker(ctx, node_state):
            continue
        ctx.remove_node(node)
        # A worker proposes nothing itself, but it may have taken over the id of a node that did.
        for table in (tables.proposers, tables.replica_checks):
            transaction.delete(node.encode(), db=table)
        for table in (tables.results, tables.ended_sessions):
            prefix, cursor = node.encode() + SEPARATOR, transaction.cursor(db=table)
            while cursor.set_range(prefix) and cursor.key().startswith(prefix):
                cursor.delete()
    return c.PlainReply()
