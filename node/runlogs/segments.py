"""One segment: a file of many small logs, one after another. It is only ever appended to, until it is compacted.

Each log is a record with its length and a checksum. A record that was not finished (a kill, a full disk, a power cut)
is the end of what can be read of its segment: nothing is appended behind it, and nothing before it is lost.
"""

from __future__ import annotations

import contextlib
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

from node.runlogs.truncated import DamagedLog

MAGIC = b"horae-log-segment 1\n"
"""What a segment begins with; the number is the format's version."""
_HEAD = struct.Struct("<BBLL")
"""Mark, length of the name, length of the data, checksum of all but the mark."""
_LENGTHS = struct.Struct("<BL")
LIVE, DEAD = 0x4C, 0x44
"""The marks: 'L', 'D'."""
BLOCK_BYTES = 4096
"""What the smallest file takes of a disk."""
COMPACTED_AT = 0.5
"""A segment is rewritten when more of it is dead than this: so it never takes more than twice its logs, and rewriting
costs no more than writing did."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Place:
    """Where a record lies in its file, in bytes."""

    offset: int
    size: int


def disk_bytes_of(size: int) -> int:
    """What a file of this size takes of a disk."""
    return -(-size // BLOCK_BYTES) * BLOCK_BYTES


def record_of(name: str, data: bytes) -> bytes:
    """`name` is short: a byte has its length."""
    raw = name.encode()
    return _HEAD.pack(LIVE, len(raw), len(data), _checksum(raw, data)) + raw + data


def _checksum(name: bytes, data: bytes) -> int:
    return zlib.crc32(data, zlib.crc32(name, zlib.crc32(_LENGTHS.pack(len(name), len(data)))))


def _read(data: bytes, offset: int) -> tuple[int, str, bytes, int] | None:
    """Mark, name, data and end of the record that begins there; None where there is no whole one."""
    if len(data) < offset + _HEAD.size:
        return None
    mark, name_length, data_length, checksum = _HEAD.unpack_from(data, offset)
    begin = offset + _HEAD.size
    middle, end = begin + name_length, begin + name_length + data_length
    name, found = data[begin:middle], data[middle:end]
    if end > len(data) or mark not in (LIVE, DEAD) or _checksum(name, found) != checksum:
        return None
    return mark, name.decode(errors="replace"), found, end


def _records(data: bytes) -> Iterator[tuple[int, str, int, int]]:
    """Mark, name, begin and end of each record, up to the first that is not whole."""
    offset = len(MAGIC)
    while data.startswith(MAGIC) and (found := _read(data, offset)) is not None:
        mark, name, _, end = found
        yield mark, name, offset, end
        offset = end


class Segment:
    """Blocking calls, of one thread at a time. What it holds is read from the file when it is first asked for."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.size = 0
        """Up to here it is whole, once it was read."""
        self.is_torn = False
        """Something that is no record follows."""
        self.is_known = False
        """Whether it was ever read: `size`, `is_torn` and the names it lies between are true."""
        self._first = self._last = ""
        self._dead_bytes = 0
        self._places: dict[str, Place] | None = None

    def may_hold(self, name: str) -> bool:
        """Whether a look is worth while."""
        return not self.is_known or self._first <= name <= self._last

    def open(self) -> dict[str, Place]:
        """Where what is in it. Raises OSError."""
        if self._places is None:
            self._places = self._look()
        return self._places

    def let_go(self) -> None:
        """Of what it takes of the memory."""
        self._places = None

    def _look(self) -> dict[str, Place]:
        data = self.path.read_bytes() if self.path.exists() else b""
        places: dict[str, Place] = {}
        self.size, self._dead_bytes = len(MAGIC) if data else 0, 0
        for mark, name, begin, end in _records(data):
            if mark == LIVE:
                places[name] = Place(offset=begin, size=end - begin)
            else:
                self._dead_bytes += end - begin
            self.size = end
        self.is_torn = self.size != len(data)
        self._span(places)
        self.is_known = True
        return places

    def _span(self, names: Collection[str]) -> None:
        if names:
            known = (self._first, self._last) if self._last else ()
            self._first, self._last = min((*known, *names)), max((*known, *names))

    def append(self, logs: Iterable[tuple[str, bytes]]) -> None:
        """All or none of them. Raises OSError."""
        places = self.open()
        assert not self.is_torn, "nothing is found behind a record that is not whole"
        piece, added = bytearray(b"" if self.size else MAGIC), dict[str, Place]()
        for name, data in logs:
            record = record_of(name, data)
            added[name] = Place(offset=self.size + len(piece), size=len(record))
            piece += record
        replaced = [places[name] for name in added if name in places]
        self._write(bytes(piece))
        self.size += len(piece)
        places.update(added)
        self._span(added)
        self._bury(replaced)

    def _write(self, piece: bytes) -> None:
        try:
            with self.path.open("ab") as file:
                file.write(piece)
        except OSError:
            self._cut_off()
            raise

    def _cut_off(self) -> None:
        """What was written of a piece that the disk refused."""
        try:
            if self.path.exists():
                os.truncate(self.path, self.size)
        except OSError:
            self.is_torn = True

    def read(self, name: str) -> bytes | None:
        """None when it is not here. Raises DamagedLog, and OSError when the disk refuses."""
        place = self.open().get(name)
        if place is None:
            return None
        with self.path.open("rb") as file:
            file.seek(place.offset)
            found = _read(file.read(place.size), 0)
        if found is None or found[1] != name:
            raise DamagedLog("it is not what was written")
        return found[2]

    def remove(self, names: Iterable[str]) -> None:
        """Forget logs, those that are here. Raises OSError."""
        places = self.open()
        gone = [name for name in names if name in places]
        self._bury([places[name] for name in gone])
        for name in gone:
            del places[name]
        if self._dead_bytes > COMPACTED_AT * self.size:
            self._compact(places)

    def _bury(self, dead: Collection[Place]) -> None:
        if not dead:
            return
        with self.path.open("r+b") as file:
            for place in dead:
                file.seek(place.offset)
                file.write(bytes((DEAD,)))
        self._dead_bytes += sum(place.size for place in dead)

    def _compact(self, places: dict[str, Place]) -> None:
        """Write anew what lives; the file goes if nothing does."""
        data = self.path.read_bytes() if places else b""
        self.let_go()
        if not places:
            self.path.unlink()
            self.size = 0
            return
        fresh = self.path.with_name(self.path.name + ".new")
        living = (data[place.offset : place.offset + place.size] for place in places.values())
        try:
            fresh.write_bytes(MAGIC + b"".join(living))
            fresh.replace(self.path)
        except OSError:
            with contextlib.suppress(OSError):
                fresh.unlink(missing_ok=True)
            raise
        self.open()


# The small logs of a node: many to a file, in segments beside the files of the larger ones.  Which segment has a log
# is known by the names that each lies between, and then by a list of what is in it. That list is read from the
# segment itself when it is needed, and a few of them are kept: neither the start of a node nor its memory grows with
# its logs.

SEGMENT_BYTES_MAX = 2 * 1024 * 1024
"""A segment is full beyond: some thousand logs, whose list is read in 10 to 30 ms."""
OPEN_MAX = 6
"""Segments whose lists are in memory: a megabyte or two each."""
SUFFIX = ".segment"
_NAME = re.compile(rf"[0-9a-f]{{12}}\.([0-9]{{6,}})\{SUFFIX}\Z")


class LogSegments:
    """Blocking calls, safe in threads. A log has a `name` that begins with 12 hex digits, its run's due time; `folder`
    is that of the runs due at about that time, below `path`."""

    def __init__(self, path: Path, *, segment_bytes_max: int = SEGMENT_BYTES_MAX) -> None:
        self._path = path
        self._segment_bytes_max = segment_bytes_max
        self._lock = Lock()
        self._folders: dict[str, list[Segment]] = {}
        """Their segments in the order in which they were begun."""
        self._open: OrderedDict[Path, Segment] = OrderedDict()
        """Used last, last."""

    def append(self, folder: str, logs: Sequence[tuple[str, bytes]]) -> int:
        """Keep them all, or none. Returns what that takes of the disk. Raises OSError when it refuses."""
        with self._lock:
            segment = self._last(folder, logs[0][0])
            before = disk_bytes_of(segment.size)
            try:
                segment.append(logs)
            finally:
                if not segment.size and not segment.is_torn:
                    self._drop(segment)
            return disk_bytes_of(segment.size) - before

    def read(self, folder: str, name: str) -> bytes | None:
        """None when it is not here. Raises DamagedLog, and OSError when the disk refuses."""
        with self._lock:
            for segment in reversed(self._holders(folder, name)):
                self._use(segment)
                data = segment.read(name)
                if data is not None:
                    return data
        return None

    def remove(self, folder: str, names: Collection[str]) -> int:
        """Forget logs, those that are here. Returns what that frees of the disk. Raises OSError."""
        freed = 0
        with self._lock:
            for segment in self._holders(folder, *names):
                self._use(segment)
                before = disk_bytes_of(segment.size)
                segment.remove(names)
                freed += before - disk_bytes_of(segment.size)
                if not segment.size:
                    self._drop(segment)
        return freed

    def remove_folder(self, folder: str) -> None:
        """With all that is in it."""
        with self._lock:
            shutil.rmtree(self._path / folder, ignore_errors=True)
            for segment in self._folders.pop(folder, ()):
                self._open.pop(segment.path, None)

    def remove_segment(self, path: Path) -> None:
        """Forget all that is in it."""
        with self._lock:
            path.unlink(missing_ok=True)
            for segment in self._segments(path.parent.name):
                if segment.path == path:
                    self._drop(segment)
                    return

    def _holders(self, folder: str, *names: str) -> list[Segment]:
        return [segment for segment in self._segments(folder) if any(map(segment.may_hold, names))]

    def _segments(self, folder: str) -> list[Segment]:
        if folder not in self._folders:
            found = [Segment(path) for path in _paths(self._path / folder)]
            if not found:
                return []
            self._folders[folder] = found
        return self._folders[folder]

    def _last(self, folder: str, name: str) -> Segment:
        """Where the next logs go."""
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
        if len(self._open) > OPEN_MAX:
            self._open.popitem(last=False)[1].let_go()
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
    assert found is not None, "it is the name of a segment"
    return int(found[1])
