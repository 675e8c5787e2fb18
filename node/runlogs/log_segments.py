"""The small logs of a node: many to a file, in segments beside the files of the larger ones.

Which segment has a log is known by the names that each lies between, and then by a list of what is in it. That list is
read from the segment itself when it is needed, and a few of them are kept: neither the start of a node nor its memory
grows with its logs.
"""

from __future__ import annotations

import re
import shutil
from collections import OrderedDict
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from threading import Lock

from node.runlogs.segments import Segment, disk_bytes_of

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
