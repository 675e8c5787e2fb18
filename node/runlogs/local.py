"""The logs of ended attempts on this node's disk, under <data-dir>/logs: small ones together in segments, larger ones
in a file each.

A folder holds the runs due in the same five hours or so (the head of the run id is its due time), so that no
folder grows without end and old ones go as a whole. A file of one log appears under its name only when it is complete;
what a segment has of an unfinished one is told by its checksum. Nothing is synced: a log is worth less than the time of
an fsync, and the result it belongs to is in the state.
"""

from __future__ import annotations

import contextlib
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from threading import Lock

from node.runlogs.live_files import LiveFiles
from node.runlogs.segments import BLOCK_BYTES, SEGMENT_BYTES_MAX, LogSegments, disk_bytes_of
from node.runlogs.segments import SUFFIX as SEGMENT_SUFFIX
from node.runlogs.truncated import KeptLog, packed, unpacked

FOLDERS_PRUNED_MAX = 16
"""Outdated folders that one call removes."""
FOLDER_DIGITS = 6
"""Of the due time's 12 hex digits: 2**24 ms, 4.7 hours, a folder."""
FOLDER_SHIFT = (12 - FOLDER_DIGITS) * 4
SHRUNK_TO = 0.95
"""Of what a node may keep: it is not at its limit again with the next log."""
LARGE_BYTES = 32 * 1024
"""Files above this size are accounted per team; tracking every small log would cost too much memory."""
SEGMENTS_MIN = 64
"""So many segments hold what a node may keep, at least: for want of room they go as a whole."""
_FOLDER = re.compile(rf"[0-9a-f]{{{FOLDER_DIGITS}}}\Z")
_RUN_ID = re.compile(r"[0-9a-f]{12}-[0-9A-Za-z_-]{1,120}\Z")
_LIVE_NAME = re.compile(r"([0-9a-f]{12}-[0-9A-Za-z_-]{1,120})\.([0-9]{1,9})\.(?:head|tail)\Z")
SUFFIX = ".log.gz"
LIVE, LEFT_BEHIND, WAITING = "live", "left-behind", "to-upload"


class LogFolder:
    """Blocking calls of a few file operations each, safe in threads. `bytes_max`: what the disk may hold of it."""

    def __init__(self, path: Path, *, bytes_max: int, make_files: Callable[[Path, str], LiveFiles] = LiveFiles) -> None:
        self._path = path
        self._live = path / LIVE
        self._bytes_max = bytes_max
        self._make_files = make_files
        segment_bytes_max = max(min(SEGMENT_BYTES_MAX, bytes_max // SEGMENTS_MIN), BLOCK_BYTES)
        self._segments = LogSegments(path, segment_bytes_max=segment_bytes_max)
        self._lock = Lock()
        self._bytes: dict[str, int] = {}
        """What each folder takes of the disk, once `measure` has looked."""
        self._large: dict[str, dict[str, tuple[str, int]]] = {}
        """Team and size of the large logs that this process wrote, by folder and file name."""

    # --- attempts that run

    def live_files(self, run_id: str, attempt: int) -> LiveFiles:
        return self._make_files(self._live, _name(run_id, attempt))

    def set_live_aside(self) -> None:
        """Before the first attempt of this process: what is there was left behind by one that was killed. Raises
        OSError."""
        aside = self._path / LEFT_BEHIND
        for path in list(self._live.iterdir()) if self._live.is_dir() else ():
            aside.mkdir(exist_ok=True)
            path.replace(aside / path.name)

    def left_behind(self) -> Iterator[tuple[str, int, LiveFiles]]:
        """The attempts whose node was killed."""
        aside = self._path / LEFT_BEHIND
        names = {path.name for path in aside.iterdir()} if aside.is_dir() else set()
        for run_id, attempt in sorted({(found[1], int(found[2])) for found in map(_LIVE_NAME.match, names) if found}):
            yield run_id, attempt, self._make_files(aside, _name(run_id, attempt))

    # --- attempts that have ended

    def keep(self, run_id: str, attempt: int, log: KeptLog, team: str = "") -> None:
        """Raises OSError when the disk refuses."""
        data = packed(log)
        path = self._file(run_id, attempt)
        path.parent.mkdir(parents=True, exist_ok=True)
        fresh = path.with_name(path.name + ".new")
        try:
            fresh.write_bytes(data)
            fresh.replace(path)
        except OSError:
            with contextlib.suppress(OSError):
                fresh.unlink(missing_ok=True)
            raise
        self._count(path.parent.name, disk_bytes_of(len(data)))
        if team and len(data) > LARGE_BYTES:
            with self._lock:
                self._large.setdefault(path.parent.name, {})[path.name] = (team, disk_bytes_of(len(data)))

    def keep_small(self, logs: Sequence[tuple[str, int, KeptLog]]) -> None:
        """Many at once, each a run's id, an attempt and its log. All or, of each folder, none. Raises OSError when the
        disk refuses."""
        folders: dict[str, list[tuple[str, bytes]]] = {}
        for run_id, attempt, log in logs:
            folders.setdefault(run_id[:FOLDER_DIGITS], []).append((_name(run_id, attempt), packed(log)))
        for folder, named in folders.items():
            self._count(folder, self._segments.append(folder, named))

    def read(self, run_id: str, attempt: int) -> KeptLog | None:
        """None when it is not here. Raises DamagedLog, and OSError when the disk refuses."""
        data = self._read(run_id, attempt)
        return None if data is None else unpacked(data)

    def _read(self, run_id: str, attempt: int) -> bytes | None:
        with contextlib.suppress(FileNotFoundError):
            return self._file(run_id, attempt).read_bytes()
        with contextlib.suppress(FileNotFoundError):
            return self._segments.read(run_id[:FOLDER_DIGITS], _name(run_id, attempt))
        return None

    def remove(self, run_id: str, attempts: int) -> None:
        """Forget the logs of a run that had so many attempts."""
        for attempt in range(1, attempts + 1):
            with contextlib.suppress(OSError):
                self._remove_file(self._file(run_id, attempt))
        folder = run_id[:FOLDER_DIGITS]
        with contextlib.suppress(OSError):
            names = [_name(run_id, attempt) for attempt in range(1, attempts + 1)]
            self._count(folder, -self._segments.remove(folder, names))

    # --- those that are to go to a store

    def make_wait(self, run_id: str, attempt: int) -> str:
        """Hold a kept log, whatever becomes of the file, until `end_wait`. Answers the name it waits under. Raises
        OSError."""
        path = self._file(run_id, attempt)
        held = self._path / WAITING / path.name
        held.parent.mkdir(exist_ok=True)
        with contextlib.suppress(FileExistsError):
            try:
                held.hardlink_to(path)
            except FileNotFoundError:
                self._copy(run_id, attempt, held)
        return path.name

    def _copy(self, run_id: str, attempt: int, held: Path) -> None:
        """There is no link to a part of a file."""
        data = self._read(run_id, attempt)
        if data is None:
            raise FileNotFoundError("it is not kept")
        fresh = held.with_name(held.name + ".new")
        fresh.write_bytes(data)
        fresh.replace(held)

    def waiting(self) -> list[str]:
        """Due first, first."""
        held = self._path / WAITING
        return sorted(path.name for path in held.iterdir() if path.name.endswith(SUFFIX)) if held.is_dir() else []

    def read_waiting(self, name: str) -> bytes | None:
        """None when it has gone. Raises OSError."""
        with contextlib.suppress(FileNotFoundError):
            return (self._path / WAITING / name).read_bytes()
        return None

    def end_wait(self, name: str) -> None:
        with contextlib.suppress(OSError):
            (self._path / WAITING / name).unlink()

    # --- keeping it bounded

    def prune(self, before_ms: int) -> int:
        """Remove folders whose runs were all due before, and ended before: a backfill's are due long before they run.
        At most FOLDERS_PRUNED_MAX. Returns how many went."""
        first_kept = max(before_ms, 0) >> FOLDER_SHIFT
        old = (name for name in self._folders() if int(name, 16) < first_kept)
        outdated = list(islice((name for name in old if self._last_written_ms(name) < before_ms), FOLDERS_PRUNED_MAX))
        for name in outdated:
            self._remove_folder(name)
        return len(outdated)

    def _last_written_ms(self, name: str) -> int:
        """By the clock of this machine."""
        return max((_written_ms(path) for path in (self._path / name).iterdir()), default=0)

    def measure(self) -> None:
        """Look what is there; from then on it is counted."""
        for name in self._folders():
            size = sum(map(_size, (self._path / name).iterdir()))
            with self._lock:
                self._bytes[name] = size

    @property
    def disk_bytes(self) -> int:
        with self._lock:
            return sum(self._bytes.values())

    @property
    def is_too_large(self) -> bool:
        return self.disk_bytes > self._bytes_max

    def shrink(self) -> int:
        """Remove the logs of the runs that were due first, until there is room again. Returns the bytes freed."""
        excess = before = self.disk_bytes
        excess -= round(self._bytes_max * SHRUNK_TO) if self.is_too_large else before
        excess -= self._trim_largest_team(excess)
        for name in self._folders():
            if excess <= 0:
                break
            excess -= self._remove_folder(name) if self._bytes.get(name, 0) <= excess else self._thin_out(name, excess)
        return before - self.disk_bytes

    def _trim_largest_team(self, excess: int) -> int:
        """Free up to `excess` bytes from a team that holds more than half of the space. Returns the bytes freed."""
        with self._lock:
            files = [(name, *entry) for folder in self._large.values() for name, entry in folder.items()]
        held: Counter[str] = Counter()
        for _, team, size in files:
            held[team] += size
        freed = 0
        for name, team, _ in sorted(files):
            if freed < min(excess, held[team] - self._bytes_max // 2):
                freed += self._remove_file(self._path / name[:FOLDER_DIGITS] / name)
        return freed

    def _remove_file(self, path: Path) -> int:
        size = _size(path)
        path.unlink(missing_ok=True)
        with self._lock:
            self._large.get(path.parent.name, {}).pop(path.name, None)
        self._count(path.parent.name, -size)
        return size

    def _thin_out(self, name: str, excess: int) -> int:
        """A segment's name begins with the due time of its first log, as a file's does."""
        freed = 0
        kept = [path for path in (self._path / name).iterdir() if path.name.endswith((SUFFIX, SEGMENT_SUFFIX))]
        for path in sorted(kept):
            if freed >= excess:
                break
            if path.name.endswith(SEGMENT_SUFFIX):
                size = _size(path)
                self._segments.remove_segment(path)
                self._count(name, -size)
            else:
                size = self._remove_file(path)
            freed += size
        return freed

    def _remove_folder(self, name: str) -> int:
        self._segments.remove_folder(name)
        with self._lock:
            self._large.pop(name, None)
            return self._bytes.pop(name, 0)

    def _folders(self) -> list[str]:
        """Oldest first."""
        if not self._path.is_dir():
            return []
        return sorted(entry.name for entry in self._path.iterdir() if _FOLDER.match(entry.name))

    def _count(self, name: str, size: int) -> None:
        with self._lock:
            self._bytes[name] = self._bytes.get(name, 0) + size

    def _file(self, run_id: str, attempt: int) -> Path:
        return self._path / run_id[:FOLDER_DIGITS] / f"{_name(run_id, attempt)}{SUFFIX}"


def is_run_id(text: str) -> bool:
    """Whether it can be the id of a run, and so the name of a file."""
    return _RUN_ID.match(text) is not None


def _name(run_id: str, attempt: int) -> str:
    assert is_run_id(run_id), "a run id names a file"
    return f"{run_id}.{attempt}"


def _written_ms(path: Path) -> int:
    """Nothing when it has gone."""
    try:
        return path.stat().st_mtime_ns // 10**6
    except OSError:
        return 0


def _size(path: Path) -> int:
    """What a file takes of the disk; nothing when it has gone."""
    try:
        return disk_bytes_of(path.stat().st_size)
    except OSError:
        return 0
