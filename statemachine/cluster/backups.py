"""The claim on each interval's scheduled backup, and the outcome of the last one."""

from typing import Any

from msgspec.structs import replace

from statemachine.model.limits import BACKUP_MS_MAX, CLOCK_SKEW_MAX_MS
from statemachine.model.records import BackupStatus
from statemachine.protocol.codec import decode_backup_status, decode_session, encode
from statemachine.protocol.commands import ClaimBackup, PlainReply, Reply, ReportBackup
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.tables import BACKUPS_KEY, Tables


def claim_backup(ctx: ApplyContext, command: ClaimBackup) -> Reply:
    if not may_claim_backup(ctx.transaction, ctx.tables, command.node, command.due_ms, ctx.now_ms):
        return PlainReply(code="not_due")
    return _update(ctx, claimed_by=command.node, claimed_ms=ctx.now_ms)


def report_backup(ctx: ApplyContext, command: ReportBackup) -> Reply:
    """Record an outcome and release the claim. A node that has lost its claim to another node is ignored."""
    if read_backup_status(ctx.transaction, ctx.tables).claimed_by != command.node:
        return PlainReply(code="not_due")
    error_ms = None if command.error is None else ctx.now_ms
    changes: dict[str, Any] = {"claimed_by": None, "last_error": command.error, "last_error_ms": error_ms}
    if command.location is not None:
        changes |= {"due_ms": command.due_ms, "last_success_ms": ctx.now_ms, "last_node": command.node}
        changes |= {"last_location": command.location, "last_bytes": command.size_bytes}
    return _update(ctx, **changes)


def forget_backups(transaction: Transaction, tables: Tables) -> None:
    """Delete the backup status that a new cluster inherited from its predecessor. No node may be using the state."""
    transaction.delete(BACKUPS_KEY, db=tables.meta)


def _update(ctx: ApplyContext, **changes: Any) -> Reply:
    status = replace(read_backup_status(ctx.transaction, ctx.tables), **changes)
    ctx.transaction.put(BACKUPS_KEY, encode(status), db=ctx.tables.meta)
    return PlainReply()


def read_backup_status(transaction: Transaction, tables: Tables) -> BackupStatus:
    return transaction.read(BACKUPS_KEY, tables.meta, decode_backup_status) or BackupStatus()


def may_claim_backup(transaction: Transaction, tables: Tables, node: str, due_ms: int, now_ms: int) -> bool:
    """Return whether the backup due at `due_ms` is missing and no other node is taking one.

    A claim ends with its node's session or after BACKUP_MS_MAX. A backup dated in the future by a wrong clock does not
    count.
    """
    status = read_backup_status(transaction, tables)
    if due_ms <= status.due_ms <= now_ms + CLOCK_SKEW_MAX_MS:
        return False
    if status.claimed_by is None or status.claimed_by == node or abs(now_ms - status.claimed_ms) > BACKUP_MS_MAX:
        return True
    stored = transaction.get(status.claimed_by.encode(), db=tables.sessions)
    session = None if stored is None else decode_session(stored)
    return session is None or not session.live or session.opened_ms > status.claimed_ms
