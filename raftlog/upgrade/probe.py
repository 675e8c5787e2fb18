"""Find out whether a data directory needs an upgrade, without writing to it."""

from pathlib import Path
from typing import Any

import lmdb

from raftlog.base.errors import LogCorrupted, LogHalted
from raftlog.storage.corruption import DATA_NAME, check_catalog, check_header, check_length
from raftlog.storage.disk import DATABASES_MAX
from raftlog.storage.meta import FORMAT_VERSION, encode_value
from raftlog.upgrade.interface import Converter
from raftlog.upgrade.store import UNCHECKED_FORMAT

_CHECKSUM = slice(-4, None)


def needs_upgrade(database: Path, converter: Converter) -> bool:
    """Return whether the database has an old format. No other process may be writing to it.

    Raises LogHalted, or the converter's error, for a format that this release cannot open. A database that cannot be
    read returns False, so that the usual start finds out why.
    """
    try:
        check_header(database / DATA_NAME)
        with lmdb.open(str(database), readonly=True, lock=False, max_dbs=DATABASES_MAX) as environment:
            check_length(database, environment)
            check_catalog(environment)
            with environment.begin() as transaction:
                _check_log_format(environment, transaction)
                return converter.is_old(environment, transaction)
    except LogCorrupted, OSError, lmdb.Error:
        return False


def _check_log_format(environment: Any, transaction: Any) -> None:
    """Refuse an unknown format number. With the checksum of the current number, it is damage instead."""
    if transaction.get(b"raft/meta") is None:
        return
    meta = environment.open_db(b"raft/meta", txn=transaction, create=False)
    current = encode_value(b"format", FORMAT_VERSION)
    stored = transaction.get(b"format", current, db=meta)
    is_current = stored[:1] == current[:1] or stored[_CHECKSUM] == current[_CHECKSUM]
    if stored and stored != UNCHECKED_FORMAT and not is_current:
        remedy = "install a newer release" if stored[0] > FORMAT_VERSION else "run the build that wrote it"
        raise LogHalted(f"the data directory has log format {stored[0]}, which this release cannot open; {remedy}")
