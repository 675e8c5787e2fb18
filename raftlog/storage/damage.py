"""The files through which a damaged node rebuilds its database from its peers.

    damaged       Holds the reason. While it exists, `db` is never opened and the node fills `db.rebuild` instead.
    db.rebuild/   The new database. It starts empty, so it cannot vote until it has joined (see `Joining`).
    rebuilt       The renamed `damaged` file. The new database has joined, and the alarm has yet to be recorded.
    db.damaged/   The database that the last rebuild replaced, kept for diagnosis.

Each step is one rename, so a crash at any point resumes the rebuild. `db` stays in place until the new database is
complete, so nothing is lost if there are no healthy peers.
"""

import os
import shutil
from pathlib import Path
from typing import Final

from raftlog.base.files import replace_file, sync_path
from raftlog.base.interface import REASON_LENGTH_MAX, Damage

DATABASE_NAME: Final = "db"
"""The LMDB directory within the data directory."""
REBUILD_NAME: Final = "db.rebuild"
REPLACED_NAME: Final = "db.damaged"
DAMAGED_MARKER: Final = "damaged"
REBUILT_MARKER: Final = "rebuilt"


def report_damage(data_dir: Path, reason: str) -> None:
    """Durably record that the database in use is damaged. The caller must stop using it. Raises OSError."""
    _remove(data_dir / REBUILD_NAME)  # It is the damaged database, or the remains of an abandoned rebuild.
    line = " ".join(reason.split())[:REASON_LENGTH_MAX]
    replace_file(data_dir / DAMAGED_MARKER, line.encode(errors="replace") + b"\n")


def pending_damage(data_dir: Path) -> Damage | None:
    """Return the damage from which the node has yet to rebuild, if any. Raises OSError."""
    return _read(data_dir / DAMAGED_MARKER)


def repaired_damage(data_dir: Path) -> Damage | None:
    """Return the damage from which the node has rebuilt, until `forget_repair` is called. Raises OSError."""
    return _read(data_dir / REBUILT_MARKER)


def database_in_use(data_dir: Path) -> Path:
    """Return the LMDB directory that a running Raft process has open."""
    return data_dir / (REBUILD_NAME if os.path.exists(data_dir / DAMAGED_MARKER) else DATABASE_NAME)  # noqa: PTH110


def selected_database(data_dir: Path) -> Path:
    """Return the LMDB directory with the data that `select_database` will choose, without changing anything."""
    rebuild = data_dir / REBUILD_NAME
    is_rebuilt = repaired_damage(data_dir) is not None and rebuild.exists()
    return rebuild if is_rebuilt else database_in_use(data_dir)


def select_database(data_dir: Path) -> Path:
    """Return the LMDB directory to open, after activating a completed rebuild. Hold the data directory's lock."""
    database, rebuild, replaced = (data_dir / name for name in (DATABASE_NAME, REBUILD_NAME, REPLACED_NAME))
    if pending_damage(data_dir) is not None:
        if database.exists():
            _remove(replaced)  # left by an earlier rebuild
        return rebuild
    if repaired_damage(data_dir) is not None and rebuild.exists():
        if database.exists():
            _rename(database, replaced)
        _rename(rebuild, database)
    return database


def finish_rebuild(data_dir: Path) -> None:
    """Record that the new database has joined the cluster. The next start of the Raft process activates it."""
    _rename(data_dir / DAMAGED_MARKER, data_dir / REBUILT_MARKER)


def delete_damaged_database(data_dir: Path) -> bool:
    """Delete the damaged database during a rebuild, to make room for the new one. Return False if it is gone."""
    existed = (data_dir / DATABASE_NAME).exists()
    _remove(data_dir / DATABASE_NAME)
    return existed


def forget_repair(data_dir: Path) -> None:
    """Delete the record of a completed rebuild, once its alarm is in the replicated state."""
    (data_dir / REBUILT_MARKER).unlink(missing_ok=True)


def forget_damage(data_dir: Path) -> None:
    """Abandon any rebuild, because `db` has been replaced or recovered offline."""
    _remove(data_dir / REBUILD_NAME)
    (data_dir / DAMAGED_MARKER).unlink(missing_ok=True)
    forget_repair(data_dir)


def _read(marker: Path) -> Damage | None:
    try:
        reason = marker.read_bytes().decode(errors="replace").strip()[:REASON_LENGTH_MAX]
        return Damage(max(0, marker.stat().st_mtime_ns // 1_000_000), reason)
    except FileNotFoundError, NotADirectoryError:
        return None


def _remove(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)


def _rename(source: Path, target: Path) -> None:
    source.replace(target)
    sync_path(target.parent)
