"""Segment files, each of which stores many small run logs.

A segment is a sequence of checksummed records. New records are appended, and deleted ones are marked dead until the
segment is compacted. A torn record (from a crash, a full disk or a power failure) ends the readable part of a segment:
earlier records are intact, and nothing more is appended.

A lookup selects segments by the range of names that they hold, then uses each segment's index. Indexes are built on
demand and only a few are cached, so start-up time and index memory do not grow with the number of logs.

A file for each HTTP response took 700 µs of CPU time, and a record takes 7 to 18 µs. A second LMDB file was faster
still (3 to 9 µs), but it never gave space back, and reading it raised SIGBUS once a power failure had cut it short.
"""

import os
import re
import shutil
import struct
import zlib
from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from threading import Lock

from node.runlogs.truncated import CorruptLog
from raftlog.base.files import replace_file

MAGIC = b"horae-log-segment 1\n"
"""File header. The number is the format version."""
_HEAD = struct.Struct("<BBLL")
"""Record header: mark, name length, data length, and a checksum of everything except the mark."""
_LENGTHS = struct.Struct("<BL")
LIVE, DEAD = 0x4C, 0x44
"""The first byte of a record: ASCII 'L' if it is live, 'D' if it was deleted."""
BLOCK_BYTES = 4096
"""Assumed file system block size."""
COMPACTION_THRESHOLD = 0.5
"""A segment is compacted once more than this fraction is deleted, which at most doubles disk usage and writes."""
SEGMENT_BYTES_MAX = 2 * 1024 * 1024
"""Size at which a segment is full: a few thousand logs, which take 10-30 ms to index."""
INDEX_CACHE_SIZE = 6
"""Number of segment indexes to cache. Each takes 1-2 MB."""
SUFFIX = ".segment"
_NAME = re.compile(rf"[0-9a-f]{{12}}\.([0-9]{{6,}})\{SUFFIX}\Z")


@dataclass(frozen=True, kw_only=True, slots=True)
class RecordLocation:
    """The position of a record in its segment, in bytes."""

    offset: int
    size: int


def disk_usage(size: int) -> int:
    """Round a file size up to whole disk blocks."""
    return -(-size // BLOCK_BYTES) * BLOCK_BYTES


def encode_record(name: str, data: bytes) -> bytes:
    """Encode a live record. The encoded name must be at most 255 bytes."""
    raw = name.encode()
    return _HEAD.pack(LIVE, len(raw), len(data), _checksum(raw, data)) + raw + data


def _checksum(name: bytes, data: bytes) -> int:
    return zlib.crc32(data, zlib.crc32(name, zlib.crc32(_LENGTHS.pack(len(name), len(data)))))


def _read(data: bytes, offset: int) -> tuple[int, str, bytes, int] | None:
    """Decode the record at `offset` as (mark, name, data, end). Return None if it is incomplete or corrupt."""
    if len(data) < offset + _HEAD.size:
        return None
    mark, name_length, data_length, checksum = _HEAD.unpack_from(data, offset)
    start = offset + _HEAD.size
    middle, end = start + name_length, start + name_length + data_length
    name, found = data[start:middle], data[middle:end]
    if end > len(data) or mark not in (LIVE, DEAD) or _checksum(name, found) != checksum:
        return None
    return mark, name.decode(errors="replace"), found, end


def _records(data: bytes) -> Iterator[tuple[int, str, int, int]]:
    """Yield (mark, name, start, end) for each record up to the first invalid one."""
    offset = len(MAGIC)
    while data.startswith(MAGIC) and (found := _read(data, offset)) is not None:
        mark, name, _, end = found
        yield mark, name, offset, end
        offset = end


class Segment:
    """One segment file with a lazily loaded index. Methods block and are not thread-safe."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.size = 0
        """Length in bytes of the valid part of the file."""
        self.is_torn = False
        """True if invalid data follows the last valid record."""
        self.is_scanned = False
        """True once the file has been read, which makes `size`, `is_torn` and the name range valid."""
        self._first = self._last = ""
        self._dead_bytes = 0
        self._index: dict[str, RecordLocation] | None = None

    def may_contain(self, name: str) -> bool:
        """Return False if the name is known to be outside this segment's range."""
        return not self.is_scanned or self._first <= name <= self._last

    def open(self) -> dict[str, RecordLocation]:
        """Return the index of live records, loading it if necessary. Raises OSError."""
        if self._index is None:
            self._index = self._load_index()
        return self._index

    def unload_index(self) -> None:
        """Drop the index from memory."""
        self._index = None

    def _load_index(self) -> dict[str, RecordLocation]:
        data = self.path.read_bytes() if self.path.exists() else b""
        index: dict[str, RecordLocation] = {}
        self.size, self._dead_bytes = len(MAGIC) if data else 0, 0
        for mark, name, start, end in _records(data):
            if mark == LIVE:
                index[name] = RecordLocation(offset=start, size=end - start)
            else:
                self._dead_bytes += end - start
            self.size = end
        self.is_torn = self.size != len(data)
        self._extend_range(index)
        self.is_scanned = True
        return index

    def _extend_range(self, names: Collection[str]) -> None:
        if names:
            known = (self._first, self._last) if self._last else ()
            self._first, self._last = min((*known, *names)), max((*known, *names))

    def append(self, logs: Iterable[tuple[str, bytes]]) -> None:
        """Append (name, data) records, all or nothing. Raises OSError."""
        index = self.open()
        assert not self.is_torn, "records after a torn record would be unreadable"
        piece, added = bytearray(b"" if self.size else MAGIC), dict[str, RecordLocation]()
        for name, data in logs:
            record = encode_record(name, data)
            added[name] = RecordLocation(offset=self.size + len(piece), size=len(record))
            piece += record
        replaced = [index[name] for name in added if name in index]
        self._write(bytes(piece))
        self.size += len(piece)
        index.update(added)
        self._extend_range(added)
        self._mark_dead(replaced)

    def _write(self, piece: bytes) -> None:
        try:
            with self.path.open("ab") as file:
                file.write(piece)
        except OSError:
            self._roll_back()
            raise

    def _roll_back(self) -> None:
        """Undo a partial write, or mark the segment as torn if that fails."""
        try:
            if self.path.exists():
                os.truncate(self.path, self.size)
        except OSError:
            self.is_torn = True

    def read(self, name: str) -> bytes | None:
        """Return a log's data, or None if it is not in this segment. Raises CorruptLog or OSError."""
        location = self.open().get(name)
        if location is None:
            return None
        with self.path.open("rb") as file:
            file.seek(location.offset)
            found = _read(file.read(location.size), 0)
        if found is None or found[1] != name:
            raise CorruptLog("invalid segment record")
        return found[2]

    def remove(self, names: Iterable[str]) -> None:
        """Delete logs, ignoring unknown names. Raises OSError."""
        index = self.open()
        gone = [name for name in names if name in index]
        self._mark_dead([index[name] for name in gone])
        for name in gone:
            del index[name]
        if self._dead_bytes > COMPACTION_THRESHOLD * self.size:
            self._compact(index)

    def _mark_dead(self, dead: Collection[RecordLocation]) -> None:
        if not dead:
            return
        with self.path.open("r+b") as file:
            for location in dead:
                file.seek(location.offset)
                file.write(bytes((DEAD,)))
        self._dead_bytes += sum(location.size for location in dead)

    def _compact(self, index: dict[str, RecordLocation]) -> None:
        """Rewrite the segment with only its live records, or delete the file if there are none."""
        data = self.path.read_bytes() if index else b""
        self.unload_index()
        if not index:
            self.path.unlink()
            self.size = 0
            return
        records = (data[location.offset : location.offset + location.size] for location in index.values())
        replace_file(self.path, MAGIC + b"".join(records), is_durable=False)
        self.open()


class LogSegments:
    """All segments under `path`, grouped by folder. Methods block and are thread-safe.

    Each log name starts with its run's due time as 12 hex digits.
    """

    def __init__(self, path: Path, *, segment_bytes_max: int = SEGMENT_BYTES_MAX) -> None:
        self._path = path
        self._segment_bytes_max = segment_bytes_max
        self._lock = Lock()
        self._folders: dict[str, list[Segment]] = {}
        """Segments by folder, oldest first."""
        self._open: OrderedDict[Path, Segment] = OrderedDict()
        """Segments with a loaded index, least recently used first."""

    def append(self, folder: str, logs: Sequence[tuple[str, bytes]]) -> int:
        """Store logs, all or nothing. Return the increase in disk usage in bytes. Raises OSError."""
        with self._lock:
            segment = self._writable_segment(folder, logs[0][0])
            before = disk_usage(segment.size)
            try:
                segment.append(logs)
            finally:
                if not segment.size and not segment.is_torn:
                    self._drop(segment)
            return disk_usage(segment.size) - before

    def read(self, folder: str, name: str) -> bytes | None:
        """Return the newest data stored under the name, or None. Raises CorruptLog or OSError."""
        with self._lock:
            for segment in reversed(self._candidates(folder, name)):
                self._use(segment)
                data = segment.read(name)
                if data is not None:
                    return data
        return None

    def remove(self, folder: str, names: Collection[str]) -> int:
        """Delete logs, ignoring unknown names. Return the bytes freed. Raises OSError."""
        freed = 0
        with self._lock:
            for segment in self._candidates(folder, *names):
                self._use(segment)
                before = disk_usage(segment.size)
                segment.remove(names)
                freed += before - disk_usage(segment.size)
                if not segment.size:
                    self._drop(segment)
        return freed

    def remove_folder(self, folder: str) -> None:
        """Delete a folder and all its contents."""
        with self._lock:
            shutil.rmtree(self._path / folder, ignore_errors=True)
            for segment in self._folders.pop(folder, ()):
                self._open.pop(segment.path, None)

    def remove_segment(self, path: Path) -> None:
        """Delete a segment file."""
        with self._lock:
            path.unlink(missing_ok=True)
            for segment in self._segments(path.parent.name):
                if segment.path == path:
                    self._drop(segment)
                    return

    def _candidates(self, folder: str, *names: str) -> list[Segment]:
        return [segment for segment in self._segments(folder) if any(map(segment.may_contain, names))]

    def _segments(self, folder: str) -> list[Segment]:
        if folder not in self._folders:
            found = [Segment(path) for path in _paths(self._path / folder)]
            if not found:
                return []
            self._folders[folder] = found
        return self._folders[folder]

    def _writable_segment(self, folder: str, name: str) -> Segment:
        """Return the segment to append to, creating one if the last is full, torn or missing."""
        segments = self._segments(folder)
        if segments and segments[-1].path.exists():
            self._use(segments[-1])
            if segments[-1].size < self._segment_bytes_max and not segments[-1].is_torn:
                return segments[-1]
        number = _number(segments[-1].path) + 1 if segments else 1
        segment = Segment(self._path / folder / f"{name[:12]}.{number:06d}{SUFFIX}")
        segment.path.parent.mkdir(parents=True, exist_ok=True)
        self._folders.setdefault(folder, []).append(segment)
        self._use(segment)
        return segment

    def _use(self, segment: Segment) -> None:
        self._open[segment.path] = segment
        self._open.move_to_end(segment.path)
        if len(self._open) > INDEX_CACHE_SIZE:
            self._open.popitem(last=False)[1].unload_index()
        segment.open()

    def _drop(self, segment: Segment) -> None:
        folder = segment.path.parent.name
        self._open.pop(segment.path, None)
        self._folders[folder].remove(segment)
        if not self._folders[folder]:
            del self._folders[folder]


def _paths(folder: Path) -> Iterator[Path]:
    names = [path for path in folder.iterdir() if _NAME.match(path.name)] if folder.is_dir() else []
    yield from sorted(names, key=_number)


def _number(path: Path) -> int:
    found = _NAME.match(path.name)
    assert found is not None, "not a segment file name"
    return int(found[1])
