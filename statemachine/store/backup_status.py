"""The stored status of scheduled backups."""

from __future__ import annotations

from typing import Any

from statemachine.model.limits import BACKUP_MS_MAX, CLOCK_SKEW_MAX_MS
from statemachine.model.records import BackupStatus
from statemachine.protocol.codec import decode_backup_status, decode_session
from statemachine.store.tables import BACKUPS_KEY, Tables


def read_backup_status(transaction: Any, tables: Tables) -> BackupStatus:
    value = transaction.get(BACKUPS_KEY, db=tables.meta)
    return BackupStatus() if value is None else decode_backup_status(value)


def may_claim_backup(transaction: Any, tables: Tables, node: str, due_ms: int, now_ms: int) -> bool:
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
