"""Read the manifest of the history archive."""

from collections.abc import Iterator

from statemachine.model.history_files import DAY_MS, HistoryFile, HistoryStatus
from statemachine.model.limits import TIME_MS_MAX
from statemachine.protocol.codec import decoder_of
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64
from statemachine.store.tables import HISTORY_KEY, Tables

_decode_file = decoder_of(HistoryFile)
_decode_status = decoder_of(HistoryStatus)


def file_key(file: HistoryFile) -> bytes:
    return U64.pack(file.day) + U64.pack(file.sequence)


def read_history_status(transaction: Transaction, tables: Tables) -> HistoryStatus:
    return transaction.read(HISTORY_KEY, tables.meta, _decode_status) or HistoryStatus()


def history_files(
    transaction: Transaction, tables: Tables, from_ms: int | None, to_ms: int | None
) -> Iterator[HistoryFile]:
    """Yield the files that may have runs due in [`from_ms`, `to_ms`): the newest day first, then the newest file."""
    from_ms = from_ms or 0
    to_ms = TIME_MS_MAX + 1 if to_ms is None else min(max(to_ms, 0), TIME_MS_MAX + 1)
    for _, value in transaction.rows_before(b"", U64.pack(to_ms // DAY_MS + 1), db=tables.history_files):
        if (file := _decode_file(value)).day < from_ms // DAY_MS:
            return
        if file.until_ms >= from_ms and file.from_ms < to_ms:
            yield file
