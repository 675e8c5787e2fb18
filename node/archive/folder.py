"""The archive's files on this node's disk. All methods block, and raise OSError."""

import errno
import hashlib
import os
import re
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from raftlog.base.files import sync_path
from statemachine.model.history_files import HistoryFile

FOLDER_NAME = "history"
"""The archive's folder within a data directory or a backup store."""
INCOMING_NAME = ".incoming"
RESERVE_BYTES = 128 * 1024 * 1024
"""Free space that a new file must leave, or a twentieth of a small disk: twice that at which Raft disconnects."""
_PATH = re.compile(r"day=[0-9-]+/([0-9]+)-[0-9a-f]+\.parquet")


def sequence_of(path: str) -> int | None:
    """Return the sequence number in a `HistoryFile.path`, or None for any other name."""
    found = _PATH.fullmatch(path)
    return None if found is None else int(found[1])


def sha256_of(path: Path) -> bytes:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


class ArchiveFolder:
    """A folder in which a file gets its name only once it is verified and durable."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def path_of(self, file: HistoryFile) -> Path:
        return self.root / file.path

    def sizes(self) -> dict[str, int]:
        """Return the size of each file by its `HistoryFile.path`."""
        sizes = {}
        for day in sorted(self.root.glob("day=*")):
            for path in sorted(day.glob("*.parquet")):
                with suppress(FileNotFoundError):
                    sizes[f"{day.name}/{path.name}"] = path.stat().st_size
        return sizes

    def is_intact(self, file: HistoryFile) -> bool:
        """Read the whole file, and return whether it exists and has its checksum."""
        try:
            return sha256_of(self.path_of(file)) == file.sha256
        except OSError:
            return False

    def incoming(self, size_bytes: int) -> Path:
        """Return an unused temporary path for a file of about this size."""
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        (self.root / INCOMING_NAME).mkdir(exist_ok=True)
        disk = shutil.disk_usage(self.root)
        if disk.free < size_bytes + min(RESERVE_BYTES, disk.total // 20):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return self.root / INCOMING_NAME / os.urandom(8).hex()

    def publish(self, incoming: Path, file: HistoryFile) -> None:
        """Verify a temporary file, and move it into place durably."""
        if sha256_of(incoming) != file.sha256:
            raise OSError(errno.EBADMSG, "the checksum does not match", file.path)
        target = self.path_of(file)
        target.parent.mkdir(exist_ok=True)
        sync_path(incoming)
        incoming.replace(target)
        for folder in (target.parent, self.root, self.root.parent):
            sync_path(folder)

    def add(self, file: HistoryFile, parts: Iterable[bytes]) -> None:
        """Store a copy of a file."""
        incoming = self.incoming(file.size_bytes)
        try:
            with incoming.open("wb") as output:
                output.writelines(parts)
            self.publish(incoming, file)
        finally:
            incoming.unlink(missing_ok=True)

    def delete(self, paths: Iterable[str]) -> None:
        for path in paths:
            (self.root / path).unlink(missing_ok=True)
            with suppress(OSError):  # not empty
                (self.root / path).parent.rmdir()

    def clear_incoming(self) -> None:
        """Delete the temporary files that a crash left behind."""
        shutil.rmtree(self.root / INCOMING_NAME, ignore_errors=True)
