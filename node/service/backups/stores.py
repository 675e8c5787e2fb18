"""Destinations for backups: a folder or an S3 prefix. A backup gets its name only once it is complete."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Protocol

from node.base.config import ConfigError
from node.base.s3 import PART_BYTES, S3Store, StoreError
from raftlog.base.files import sync_path

S3_SCHEME = "s3://"
PARTIAL = ".partial"
_THREAD = ThreadPoolExecutor(1, "backup-folder")


class BackupStore(Protocol):
    """A folder or an `S3Store`. Every method may raise StoreError."""

    address: str

    async def put(self, name: str, parts: AsyncIterator[bytes], /) -> None:
        """Store a file. After a failure or cancellation, no incomplete file has this name."""
        ...

    async def names(self) -> list[str]: ...

    async def delete(self, names: Sequence[str], /) -> None: ...

    def read(self, name: str, /) -> Iterator[bytes]:
        """Yield a file in parts. Blocks."""
        ...

    def child(self, name: str) -> BackupStore:
        """Return the store for a folder within this one."""
        ...


def open_backup_store(address: str, endpoint: str | None) -> BackupStore:
    """Return the store for a folder or 's3://bucket/prefix', without accessing it. Raises ConfigError."""
    if "://" in address:
        return S3Store(address, endpoint, "backup-store")
    if not Path(address).is_absolute():
        raise ConfigError("backup-store: must be the absolute path of a folder, or like s3://bucket/prefix")
    return FolderBackupStore(Path(address))


class FolderBackupStore:
    """A folder. All file access runs in a thread of its own, because a network mount may block."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.address = str(folder)

    async def put(self, name: str, parts: AsyncIterator[bytes]) -> None:
        partial = self._folder / f"{name}.{os.urandom(4).hex()}{PARTIAL}"  # Nodes may share the folder.
        with _file_errors():
            await _in_thread(self._folder.mkdir, mode=0o700, parents=True, exist_ok=True)
            file = await _in_thread(create_private, partial)
            try:
                async for part in parts:
                    await _in_thread(file.write, part)
                await _in_thread(publish, file, partial, self._folder / name)
            finally:
                await _in_thread(_discard, file, partial)

    async def names(self) -> list[str]:
        with _file_errors():
            return await _in_thread(lambda: [path.name for path in self._folder.glob("*")])

    async def delete(self, names: Sequence[str]) -> None:
        with _file_errors():
            for name in names:
                await _in_thread((self._folder / name).unlink, missing_ok=True)

    def read(self, name: str) -> Iterator[bytes]:
        with _file_errors(), (self._folder / name).open("rb") as file:
            yield from iter(lambda: file.read(PART_BYTES), b"")

    def child(self, name: str) -> FolderBackupStore:
        return FolderBackupStore(self._folder / name)


def create_private(path: Path) -> BinaryIO:
    """Create a new file that only its owner can read. Raises OSError."""
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb")


def publish(file: BinaryIO, partial: Path, target: Path) -> None:
    """Durably rename the open file `partial` to `target`. Raises OSError."""
    file.flush()
    os.fsync(file.fileno())
    partial.replace(target)
    sync_path(target.parent)


def _in_thread[**P, T](function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> asyncio.Future[T]:
    return asyncio.get_running_loop().run_in_executor(_THREAD, lambda: function(*args, **kwargs))


def _discard(file: BinaryIO, partial: Path) -> None:
    partial.unlink(missing_ok=True)
    file.close()


@contextmanager
def _file_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StoreError(error.strerror or str(error)) from None
