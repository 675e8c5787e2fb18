"""The versions that deleted teams, secrets, calendars and groups had reached.

A name that is used again continues above its last version, so that a stale conditional write cannot match. Names share
a fixed number of rows, because a row for each would grow without limit. A new name may therefore start above 1.
"""

from hashlib import blake2b
from typing import Literal

from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64
from statemachine.store.tables import Tables

KEY_BYTES = 2
"""Size of a row's key, which allows 65,536 rows."""

VersionedKind = Literal["team", "secret", "calendar", "group"]


def deleted_version(transaction: Transaction, tables: Tables, kind: VersionedKind, *names: str) -> int:
    """Return the version after which a new object starts. `names` are its team, if it has one, and its name."""
    return transaction.number(_key(kind, names), tables.deleted_versions)


def keep_deleted_version(ctx: ApplyContext, version: int, kind: VersionedKind, *names: str) -> None:
    """Record the version of an object that is being deleted."""
    if ctx.version < 8:
        return
    highest = max(version, deleted_version(ctx.transaction, ctx.tables, kind, *names))
    ctx.transaction.put(_key(kind, names), U64.pack(highest), db=ctx.tables.deleted_versions)


def _key(kind: VersionedKind, names: tuple[str, ...]) -> bytes:
    return blake2b("\0".join((kind, *names)).encode(), digest_size=KEY_BYTES).digest()
