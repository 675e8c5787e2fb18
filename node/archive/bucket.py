"""The archive's files in S3. All methods block, and raise OSError without secrets."""

from __future__ import annotations

import io
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, cast

from node.runlogs.s3 import describe_s3_error, open_bucket
from statemachine.model.history_files import HistoryFile

PART_BYTES = 8 * 1024 * 1024
REQUEST_S = 60


class ArchiveBucket:
    """A prefix with one folder per cluster ID, so that a restored cluster never deletes its original's files."""

    def __init__(self, address: str, endpoint: str | None, setting: str = "archive-store") -> None:
        """Create the client without connecting. Raise ConfigError."""
        self._bucket = open_bucket(address, endpoint, setting=setting, request_s=REQUEST_S)

    def put(self, file: HistoryFile, source: Path) -> None:
        with _errors():
            self._bucket.put(_key(file), source, chunk_size=PART_BYTES, max_concurrency=2)
            if self._bucket.head(_key(file))["size"] != file.size_bytes:
                raise OSError("the stored object has the wrong size")

    def open(self, file: HistoryFile) -> BinaryIO:
        """Return a seekable file that sends one request per read."""
        return cast(BinaryIO, _RangeReader(self._bucket, _key(file), file.size_bytes))

    def lacks(self, file: HistoryFile) -> bool:
        """Return whether the store responds that it does not have the file. Never raises."""
        try:
            return bool(self._bucket.head(_key(file))["size"] != file.size_bytes)
        except Exception as error:
            return isinstance(error, FileNotFoundError)

    def sizes(self, store: str) -> dict[str, int]:
        """Return the size of each file in a cluster's folder by its `HistoryFile.path`."""
        with _errors():
            found = (item for page in self._bucket.list(store) for item in page)
            return {item["path"].removeprefix(f"{store}/"): item["size"] for item in found}

    def delete(self, store: str, paths: Sequence[str]) -> None:
        with _errors():
            self._bucket.delete([f"{store}/{path}" for path in paths])


class _RangeReader(io.RawIOBase):
    def __init__(self, bucket: Any, key: str, size: int) -> None:
        self._bucket, self._key, self._size, self._position = bucket, key, size, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._position = offset + {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size}[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        end = min(self._position + len(buffer), self._size)
        if end <= self._position:
            return 0
        with _errors():
            data = self._bucket.get_range(self._key, start=self._position, end=end)
        buffer[: len(data)] = memoryview(data)
        self._position += len(data)
        return len(data)


def _key(file: HistoryFile) -> str:
    return f"{file.store}/{file.path}"


@contextmanager
def _errors() -> Iterator[None]:
    try:
        yield
    except Exception as error:  # obstore's exceptions have no common base class
        raise OSError(f"archive store: {describe_s3_error(error)}") from None
