"""Sealed credentials. Nodes seal and open them (node/policy/sealing.py); the state machine only copies them."""

from collections.abc import Callable, Iterator, Mapping
from hashlib import sha256
from typing import Any, NamedTuple

from msgspec.structs import replace

from statemachine.model.records import Job, Notification, Sealed, SealedTable, SealingPass
from statemachine.protocol import codec
from statemachine.protocol.commands import PlainReply, SealRows
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import SEPARATOR
from statemachine.store.shelves import encoded_job, job_key, live_ids_from
from statemachine.store.tables import TableReader
from statemachine.store.version_history import read_history

SEALING_VERSION = 8
"""The cluster version from which credentials are sealed."""
SEALING_KEY = b"sealing"
"""The key of the SealingPass in `meta`."""
_DECODERS: Mapping[SealedTable, Callable[[bytes], Any]] = {
    "teams": codec.decode_team,
    "jobs": codec.decode_job,
    "job_archive": codec.decode_job,
    "outbox": codec.decode_notification,
    "notification_failures": codec.decode_notification_failures,
}
_decode_pass = codec.decoder_of(SealingPass)


def sealed_texts_of(ctx: ApplyContext, job: Job, notification: Notification) -> tuple[Sealed, ...]:
    """Return the sealed texts that a notification needs, from the job's settings or else the team's."""
    owner = job if job.notify is not None else ctx.team_record(job.team)
    assert owner is not None and owner.notify is not None
    if notification.to is None:
        places: list[tuple[str | int, ...]] = [("notify", "url"), ("notify", "signing_secret")]
    else:
        places = [("notify", "to", owner.notify.to.index(notification.to))]
    return tuple(replace(one, keys=one.keys[1:2]) for one in owner.sealed if one.keys in places)


def seal_rows(ctx: ApplyContext, command: SealRows) -> PlainReply:
    """Replace each row that is still the expected one. A job keeps its version, because it means the same."""
    try:
        records = [_DECODERS[row.table](row.value) for row in command.rows]
    except codec.Undecodable:
        return PlainReply(code="malformed", detail="a row cannot be decoded")
    for row, record in zip(command.rows, records, strict=True):
        table = getattr(ctx.tables, row.table)
        key = job_key(ctx.transaction, ctx.tables, record.job_id) if row.table == "jobs" else row.key
        if (value := ctx.transaction.get(key, db=table)) is None or sha256(value).digest() != row.expected_digest:
            continue
        ctx.transaction.put(key, row.value, db=table)
        if row.table == "jobs":
            ctx.add_job(record)
        elif row.table == "teams":
            ctx.invalidate_team(record.team)
    ctx.transaction.put(SEALING_KEY, codec.encode(command.place), db=ctx.tables.meta)
    return PlainReply()


class StoredRow(NamedTuple):
    """A row that can hold credentials."""

    table: SealedTable
    key: bytes
    value: bytes

    def record(self) -> Any:
        return _DECODERS[self.table](self.value)


class SealingScan(TableReader):
    """The reads of the scan for plain credentials."""

    def place(self) -> SealingPass:
        """Return where the scan continues. A cluster that was founded with sealing has nothing to scan."""
        if min(read_history(self._transaction, self._tables), default=(0, 0))[0] >= SEALING_VERSION:
            return SealingPass(table=None)
        return self._transaction.read(SEALING_KEY, self._tables.meta, _decode_pass) or SealingPass()

    def rows_after(self, table: SealedTable, after: bytes) -> Iterator[StoredRow]:
        """Yield the rest of a table, and then the tables that follow it."""
        names = list(_DECODERS)
        for name in names[names.index(table) :]:
            for key, value in self._rows(name, after + SEPARATOR if name == table else b""):
                yield StoredRow(name, key, value)

    def _rows(self, table: SealedTable, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        transaction, tables = self._transaction, self._tables
        if table != "jobs":
            return transaction.rows(b"", start, db=getattr(tables, table))
        ids = live_ids_from(transaction, tables, start)  # A job's key changes when it moves to another shelf.
        return ((job_id, encoded_job(transaction, tables, job_id.decode())) for job_id in ids)
