"""Local storage of run logs under <data-dir>/logs. Small logs share segment files; large logs have a file each.

Logs are grouped into folders by the due time at the start of the run ID, about five hours per folder. This bounds the
folder size and lets old logs be deleted a folder at a time.

Log files are renamed into place when complete, and segment records have checksums. Nothing is fsynced: a log is not
worth the latency, and the run's result is in the replicated state.
"""

import contextlib
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from threading import Lock

from node.runlogs.live_log import LiveFiles
from node.runlogs.segments import BLOCK_BYTES, SEGMENT_BYTES_MAX, LogSegments, disk_usage
from node.runlogs.segments import SUFFIX as SEGMENT_SUFFIX
from node.runlogs.truncated import TruncatedLog, decode_log, encode_log
from raftlog.base.files import replace_file

FOLDERS_PRUNED_MAX = 16
"""Maximum number of folders that one `prune` call deletes."""
FOLDER_DIGITS = 6
"""Leading hex digits of the 12-digit due time that name a folder. Each folder covers 2**24 ms (4.7 hours)."""
FOLDER_SHIFT = (12 - FOLDER_DIGITS) * 4
EVICTION_TARGET = 0.95
"""Eviction shrinks the logs to this fraction of the size limit, so that the next log does not trigger it again."""
LARGE_BYTES = 32 * 1024
"""Only files above this size count towards a team's disk usage; tracking every log would cost too much memory."""
SEGMENTS_MIN = 64
"""Segments are kept small enough that this many fit in the size limit, because eviction deletes whole segments."""
_FOLDER = re.compile(rf"[0-9a-f]{{{FOLDER_DIGITS}}}\Z")
_RUN_ID = re.compile(r"[0-9a-f]{12}-[0-9A-Za-z_-]{1,120}\Z")
_LIVE_NAME = re.compile(r"([0-9a-f]{12}-[0-9A-Za-z_-]{1,120})\.([0-9]{1,9})\.(?:head|tail)\Z")
SUFFIX = ".log.gz"
LIVE, RECOVERY, UPLOAD_QUEUE = "live", "left-behind", "to-upload"


class LogFolder:
    """The log directory of a node, with a size limit of `bytes_max`. Methods block and are thread-safe."""

    def __init__(
        self, path: Path, *, bytes_max: int, files_factory: Callable[[Path, str], LiveFiles] = LiveFiles
    ) -> None:
        self._path = path
        self._live = path / LIVE
        self._bytes_max = bytes_max
        self._files_factory = files_factory
        segment_bytes_max = max(min(SEGMENT_BYTES_MAX, bytes_max // SEGMENTS_MIN), BLOCK_BYTES)
        self._segments = LogSegments(path, segment_bytes_max=segment_bytes_max)
        self._lock = Lock()
        self._bytes: dict[str, int] = {}
        """Disk usage by folder. Complete once `measure` has run."""
        self._large: dict[str, dict[str, tuple[str, int]]] = {}
        """Team and size of the large logs that this process wrote, by folder and file name."""

    # --- running attempts

    def live_files(self, run_id: str, attempt: int) -> LiveFiles:
        return self._files_factory(self._live, _name(run_id, attempt))

    def prepare_recovery(self) -> None:
        """Move a crashed process's live files aside for recovery. Call before any attempt starts. Raises OSError."""
        recovery = self._path / RECOVERY
        for path in list(self._live.iterdir()) if self._live.is_dir() else ():
            recovery.mkdir(exist_ok=True)
            path.replace(recovery / path.name)

    def recoverable(self) -> Iterator[tuple[str, int, LiveFiles]]:
        """Yield (run ID, attempt, files) for each log that awaits crash recovery."""
        recovery = self._path / RECOVERY
        names = {path.name for path in recovery.iterdir()} if recovery.is_dir() else set()
        for run_id, attempt in sorted({(found[1], int(found[2])) for found in map(_LIVE_NAME.match, names) if found}):
            yield run_id, attempt, self._files_factory(recovery, _name(run_id, attempt))

    # --- finished attempts

    def write(self, run_id: str, attempt: int, log: TruncatedLog, team: str = "") -> None:
        """Store a log in its own file. Raises OSError."""
        data = encode_log(log)
        path = self._file(run_id, attempt)
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, data, is_durable=False)
        self._add_usage(path.parent.name, disk_usage(len(data)))
        if team and len(data) > LARGE_BYTES:
            with self._lock:
                self._large.setdefault(path.parent.name, {})[path.name] = (team, disk_usage(len(data)))

    def write_batch(self, logs: Sequence[tuple[str, int, TruncatedLog]]) -> None:
        """Store (run ID, attempt, log) entries in segments, all or nothing per folder. Raises OSError."""
        folders: dict[str, list[tuple[str, bytes]]] = {}
        for run_id, attempt, log in logs:
            folders.setdefault(run_id[:FOLDER_DIGITS], []).append((_name(run_id, attempt), encode_log(log)))
        for folder, named in folders.items():
            self._add_usage(folder, self._segments.append(folder, named))

    def read(self, run_id: str, attempt: int) -> TruncatedLog | None:
        """Return a stored log, or None if it is not on this node. Raises CorruptLog or OSError."""
        data = self._read(run_id, attempt)
        return None if data is None else decode_log(data)

    def _read(self, run_id: str, attempt: int) -> bytes | None:
        with contextlib.suppress(FileNotFoundError):
            return self._file(run_id, attempt).read_bytes()
        with contextlib.suppress(FileNotFoundError):
            return self._segments.read(run_id[:FOLDER_DIGITS], _name(run_id, attempt))
        return None

    def remove_file(self, run_id: str, attempt: int) -> None:
        """Delete a log if it has its own file, ignoring disk errors."""
        with contextlib.suppress(OSError):
            self._remove_file(self._file(run_id, attempt))

    def remove(self, run_id: str, attempts: int) -> None:
        """Delete the logs and queued uploads of a run's attempts 1 to `attempts`, ignoring disk errors."""
        for attempt in range(1, attempts + 1):
            self.remove_file(run_id, attempt)
            self.dequeue_upload(self._file(run_id, attempt).name)
        folder = run_id[:FOLDER_DIGITS]
        with contextlib.suppress(OSError):
            names = [_name(run_id, attempt) for attempt in range(1, attempts + 1)]
            self._add_usage(folder, -self._segments.remove(folder, names))

    # --- upload queue

    def enqueue_upload(self, run_id: str, attempt: int) -> str:
        """Link a stored log into the upload queue, where it survives eviction, and return its name. Raises OSError."""
        path = self._file(run_id, attempt)
        queued = self._path / UPLOAD_QUEUE / path.name
        queued.parent.mkdir(exist_ok=True)
        with contextlib.suppress(FileExistsError):
            try:
                queued.hardlink_to(path)
            except FileNotFoundError:
                data = self._read(run_id, attempt)  # Part of a segment cannot be linked, so copy it.
                if data is None:
                    raise FileNotFoundError("the log is not stored on this node") from None
                replace_file(queued, data, is_durable=False)
        return path.name

    def queued_uploads(self) -> list[str]:
        """Return the names of the queued uploads, earliest due time first."""
        queued = self._path / UPLOAD_QUEUE
        return sorted(path.name for path in queued.iterdir() if path.name.endswith(SUFFIX)) if queued.is_dir() else []

    def read_upload(self, name: str) -> bytes | None:
        """Return the contents of a queued upload, or None if it was removed. Raises OSError."""
        with contextlib.suppress(FileNotFoundError):
            return (self._path / UPLOAD_QUEUE / name).read_bytes()
        return None

    def dequeue_upload(self, name: str) -> None:
        with contextlib.suppress(OSError):
            (self._path / UPLOAD_QUEUE / name).unlink()

    # --- retention and eviction

    def prune(self, before_ms: int) -> int:
        """Delete up to FOLDERS_PRUNED_MAX folders whose runs were due and written before `before_ms`. Return the count.

        The write time matters because backfilled runs execute long after they are due.
        """
        first_retained = max(before_ms, 0) >> FOLDER_SHIFT
        old = (name for name in self._folders() if int(name, 16) < first_retained)
        expired = list(islice((name for name in old if self._last_written_ms(name) < before_ms), FOLDERS_PRUNED_MAX))
        for name in expired:
            self._remove_folder(name)
        return len(expired)

    def _last_written_ms(self, name: str) -> int:
        """Return the latest modification time in a folder, by the local clock."""
        return max((_written_ms(path) for path in (self._path / name).iterdir()), default=0)

    def measure(self) -> None:
        """Measure the current disk usage. Later changes are tracked incrementally."""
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

    def evict(self) -> int:
        """If over the size limit, evict logs, earliest due time first. Return the bytes freed."""
        before = self.disk_bytes
        excess = before - round(self._bytes_max * EVICTION_TARGET) if before > self._bytes_max else 0
        excess -= self._trim_largest_team(excess)
        for name in self._folders():
            if excess <= 0:
                break
            excess -= (
                self._remove_folder(name) if self._bytes.get(name, 0) <= excess else self._evict_files(name, excess)
            )
        return before - self.disk_bytes

    def _trim_largest_team(self, excess: int) -> int:
        """Delete up to `excess` bytes of a team's large logs if they exceed half the limit. Return the bytes freed."""
        with self._lock:
            files = [(name, *entry) for folder in self._large.values() for name, entry in folder.items()]
        usage: Counter[str] = Counter()
        for _, team, size in files:
            usage[team] += size
        freed = 0
        for name, team, _ in sorted(files):
            if freed < min(excess, usage[team] - self._bytes_max // 2):
                freed += self._remove_file(self._path / name[:FOLDER_DIGITS] / name)
        return freed

    def _remove_file(self, path: Path) -> int:
        size = _size(path)
        path.unlink(missing_ok=True)
        with self._lock:
            self._large.get(path.parent.name, {}).pop(path.name, None)
        self._add_usage(path.parent.name, -size)
        return size

    def _evict_files(self, name: str, excess: int) -> int:
        """Evict files from one folder until `excess` bytes are freed. Both file and segment names sort by due time."""
        freed = 0
        files = [path for path in (self._path / name).iterdir() if path.name.endswith((SUFFIX, SEGMENT_SUFFIX))]
        for path in sorted(files):
            if freed >= excess:
                break
            if path.name.endswith(SEGMENT_SUFFIX):
                size = _size(path)
                self._segments.remove_segment(path)
                self._add_usage(name, -size)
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
        """Return the folder names, oldest first."""
        if not self._path.is_dir():
            return []
        return sorted(entry.name for entry in self._path.iterdir() if _FOLDER.match(entry.name))

    def _add_usage(self, name: str, size: int) -> None:
        with self._lock:
            self._bytes[name] = self._bytes.get(name, 0) + size

    def _file(self, run_id: str, attempt: int) -> Path:
        return self._path / run_id[:FOLDER_DIGITS] / f"{_name(run_id, attempt)}{SUFFIX}"


def is_run_id(text: str) -> bool:
    """Return whether the text has the form of a run ID, which makes it safe as a file name."""
    return _RUN_ID.match(text) is not None


def _name(run_id: str, attempt: int) -> str:
    assert is_run_id(run_id), "run IDs are used as file names"
    return f"{run_id}.{attempt}"


def _written_ms(path: Path) -> int:
    """Return a file's modification time, or 0 if it is missing."""
    try:
        return path.stat().st_mtime_ns // 10**6
    except OSError:
        return 0


def _size(path: Path) -> int:
    """Return a file's disk usage in bytes, or 0 if it is missing."""
    try:
        return disk_usage(path.stat().st_size)
    except OSError:
        return 0
