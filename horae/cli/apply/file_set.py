"""The files that `job apply` reads, and the jobs that belong to them.

A job's *record* names its set of files, as in `files:github.com/acme/shop`, and its first key is its file's path in
that set. Neither depends on where a repository is checked out. The second key is the job's `team/name` in that file,
because a copy of a job has the same record.
"""

import os
import re
import socket
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from horae.cli.apply import git
from horae.cli.support.manifests import STANDARD_INPUT, ManifestError, file_path, manifest_files

PREFIX = "files:"
ANONYMOUS = PREFIX + STANDARD_INPUT
"""The source of input from a pipe that has no name."""
_REMOTE = re.compile(r"(?:\w[\w+.-]*://)?(?:.*@)?(?P<host>[^:/]+)(?::\d+/|:/?|/)(?P<path>[^?#]*).*")

type Record = dict[str, Any]


@dataclass(frozen=True, slots=True)
class _Place:
    """A file or directory on the command line. Its jobs have the source `name`, and keys relative to `root`."""

    path: Path
    name: str
    root: Path


class FileSet:
    """The arguments of `-f`. With a `name`, they are the whole set of that name."""

    def __init__(self, files: Sequence[str], *, name: str | None, is_recursive: bool) -> None:
        paths = [Path(os.path.abspath(file)) for file in files if not is_pipe(file)]  # noqa: PTH100
        folders = [path if path.is_dir() else path.parent for path in paths]
        self._name, self._is_recursive = name, is_recursive
        self._host_source = _host_source()
        # Many jobs share a file, and each of these asks the file system.
        self._locate, self._is_near = cache(self._find), cache(self._is_in_folder_of_argument)
        self._places = [
            _Place(path, *((PREFIX + name, Path(os.path.commonpath(folders))) if name else _identify(folder)))
            for path, folder in zip(paths, folders, strict=True)
        ]

    @property
    def names(self) -> list[str]:
        """The source names of the files."""
        return sorted({place.name for place in self._places})

    def record_of(self, file: str, team: str, name: str) -> Record:
        """Return the record of a job in one of the files."""
        set_name, path = self._locate(file)
        return {"name": set_name, "keys": [path, f"{team}/{name}"], "digests": {}}

    def _find(self, file: str) -> tuple[str, str]:
        """Return the source name of a file, and its path in that set."""
        path = Path(file_path(file) or STANDARD_INPUT)
        for place in self._places:
            if path.is_relative_to(place.path):
                return place.name, os.fsencode(path.relative_to(place.root)).decode(errors="replace")
        return PREFIX + (self._name or STANDARD_INPUT), STANDARD_INPUT

    @cached_property
    def _read(self) -> set[Path]:
        return {Path(file) for place in self._places for file in manifest_files(str(place.path), self._is_recursive)}

    def _paths_of(self, record: Record) -> list[tuple[_Place, Path]]:
        """Return the arguments that are in a record's set, each with the path that its file has there."""
        name, key = record["name"], record["keys"][0]
        return [(place, place.root / key) for place in self._places if place.name == name and key != STANDARD_INPUT]

    def owns(self, record: Record) -> bool:
        """Return whether a record's file was read, or has left a directory that was. Raises ManifestError."""
        for place, path in self._paths_of(record):
            is_below = path.is_relative_to(place.path) if self._is_recursive else path.parent == place.path
            if path in self._read or (is_below and not os.path.lexists(path)):
                return True
        return False

    @cached_property
    def _not_checked_out(self) -> set[Path]:
        roots = {git.root_of(place.path) for place in self._places}
        return {path for root in roots if root is not None for path in git.not_checked_out(root)}

    def is_left_out(self, record: Record) -> bool:
        """Return whether a record's file is missing only from this checkout, and may still be in the repository."""
        missing = (path for _, path in self._paths_of(record) if not os.path.lexists(path))
        return any(not self._not_checked_out.isdisjoint((path, *path.parents)) for path in missing)

    def check_is_whole(self, records: Iterable[Record]) -> None:
        """Raise ManifestError if a named set was applied from a folder above, whose other files would seem deleted."""
        if self._name is None:
            return
        keys, root = {record["keys"][0] for record in records}, self._places[0].root
        best = max((root, *root.parents), key=lambda folder: sum(os.path.lexists(folder / key) for key in keys))
        if best != root:
            raise ManifestError(f"--source {self._name} was applied from {best}; pass -f for that whole directory")

    def abandoned_in(self, record: Record) -> Path | None:
        """Return what is left of the folder of a deleted file that was beside or below an argument.

        A shell pattern such as `jobs/*` no longer yields what was deleted, so the arguments do not show it.
        """
        for place, path in self._paths_of(record):
            if not os.path.lexists(path):
                folder = next(parent for parent in path.parents if parent.is_dir())
                if folder == place.path.parent or folder.is_relative_to(place.path):
                    return folder
        return None

    def includes(self, record: Record, file: str) -> bool:
        """Return whether `file` is in the set of a job's record. A copy elsewhere on this host is not."""
        name = record["name"]
        return name == self._locate(file)[0] and (name != self._host_source or self._is_near(record["keys"][0]))

    def _is_in_folder_of_argument(self, key: str) -> bool:
        folders = [place.path if place.path.is_dir() else place.path.parent for place in self._places]
        return any(Path("/", key).is_relative_to(folder) for folder in folders)

    def is_part_of(self, record: Record, file: str) -> bool:
        """Return whether a job's record shows that `file` is in a subfolder of a set that was named before."""
        (name, path), key = self._locate(file), record["keys"][0]
        is_deeper = key.endswith(f"/{path}") and str(file_path(file)).endswith(f"/{key}")
        return record["name"] == name and is_deeper


def is_pipe(file: str) -> bool:
    """Return whether an input exists, but is neither a regular file nor a directory."""
    return file == STANDARD_INPUT or (file_path(file) is None and Path(file).exists() and not Path(file).is_dir())


def _host_source() -> str:
    return PREFIX + socket.gethostname()


def _identify(folder: Path) -> tuple[str, Path]:
    """Return the source name and the root of a folder's git repository, or else of this machine."""
    root = git.root_of(folder)
    if root is None:
        return _host_source(), Path("/")
    remote = (git.origin_of(root) or str(root)).removeprefix("file://").rstrip("/").removesuffix(".git").rstrip("/")
    # SSH and HTTPS give the same name. The user part is dropped, because in CI it often holds a token.
    if not remote.startswith(("/", ".")) and (found := _REMOTE.fullmatch(remote)):
        return f"{PREFIX}{found['host']}/{found['path']}".lower(), root
    return f"{_host_source()}:{os.path.normpath(root / remote)}", root
