"""The claim on each interval's scheduled backup, and the outcome of the last one."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from statemachine.protocol.codec import encode
from statemachine.protocol.commands import ClaimBackup, PlainReply, Reply, ReportBackup
from statemachine.store.apply_context import ApplyContext
from statemachine.store.backup_status import may_claim_backup, read_backup_status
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


def forget_backups(transaction: Any, tables: Tables) -> None:
    """Delete the backup status that a new cluster inherited from its predecessor. No node may be using the state."""
    transaction.delete(BACKUPS_KEY, db=tables.meta)


def _update(ctx: ApplyContext, **changes: Any) -> Reply:
    status = replace(read_backup_status(ctx.transaction, ctx.tables), **changes)
    ctx.transaction.put(BACKUPS_KEY, encode(status), db=ctx.tables.meta)
    return PlainReply()
