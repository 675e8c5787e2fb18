"""Local copies of the newest history files in S3, so that recent runs and their logs stay readable while S3 is down."""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from node.archive.folder import ArchiveFolder
from statemachine.model.history_files import HistoryFile

CACHE_NAME = "history-cache"
CACHE_BYTES_MAX = 256 * 1024 * 1024


class FileCache:
    """A folder of its own, because the archive's folder may hold the last copy of a file."""

    def __init__(self, root: Path) -> None:
        self._folder = ArchiveFolder(root)
        self._paths: set[str] = set()

    def path_of(self, file: HistoryFile) -> Path | None:
        return self._folder.path_of(file) if file.path in self._paths else None

    def verify(self, file: HistoryFile) -> None:
        """Delete the copy of a file if it is damaged. Blocks."""
        if file.path in self._paths and not self._folder.is_intact(file):
            self._paths.discard(file.path)
            self._folder.delete([file.path])

    def update(self, files: Sequence[HistoryFile], read: Callable[[HistoryFile], Iterable[bytes]]) -> None:
        """Keep the newest `files` that fit, and delete all others. Blocks. Raises OSError and the errors of `read`."""
        wanted, free_bytes = {}, CACHE_BYTES_MAX
        for file in sorted(files, key=lambda file: -file.until_ms):
            if file.size_bytes <= free_bytes:
                wanted[file.path] = file
                free_bytes -= file.size_bytes
        present = self._folder.sizes().keys()
        self._paths = present & wanted.keys()
        self._folder.clear_incoming()
        self._folder.delete(present - wanted.keys())
        for path, file in wanted.items():
            if path not in present:
                self._folder.add(file, read(file))
                self._paths.add(path)
