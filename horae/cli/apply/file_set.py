"""The files that `job apply` reads, and the jobs that belong to them.

A job's `source` names its set of files, as in `files:github.com/acme/shop`, and its first key is its file's path in
that set. Neither depends on where a repository is checked out. The second key is the job's `team/name` in that file,
because a copy of a job has the same `source`.
"""

import os
import re
import socket
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from horae.cli.support.manifests import STANDARD_INPUT, file_path, manifest_files

PREFIX = "files:"
ANONYMOUS = PREFIX + STANDARD_INPUT
"""The source of input from a pipe that has no name."""
GIT_TIMEOUT_S = 10
_REMOTE = re.compile(r"(?:\w[\w+.-]*://)?(?:.*@)?(?P<host>[^:/]+)(?::\d+/|:/?|/)(?P<path>[^?#]*).*")


def is_from_files(source: Any) -> bool:
    """Return whether a job's or manifest's `source` was set by `job apply`."""
    return isinstance(source, dict) and str(source.get("name")).startswith(PREFIX)


def is_original(job: Mapping[str, Any]) -> bool:
    """Return whether a job has the team and name that its file gave it, unlike a copy."""
    return list(job["source"]["keys"][1:]) == [f"{job['team']}/{job['name']}"]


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
        self._places = [
            _Place(path, *((PREFIX + name, Path(os.path.commonpath(folders))) if name else _identify(folder)))
            for path, folder in zip(paths, folders, strict=True)
        ]

    @property
    def names(self) -> list[str]:
        """The source names of the files."""
        return sorted({place.name for place in self._places})

    def source_of(self, file: str, team: str, name: str) -> dict[str, Any]:
        """Return the `source` of a job in one of the files."""
        set_name, path = self._locate(file)
        return {"name": set_name, "keys": [path, f"{team}/{name}"], "digests": {}}

    def _locate(self, file: str) -> tuple[str, str]:
        """Return the source name of a file, and its path in that set."""
        path = Path(file_path(file) or STANDARD_INPUT)
        for place in self._places:
            if path.is_relative_to(place.path):
                return place.name, os.fsencode(path.relative_to(place.root)).decode(errors="replace")
        return PREFIX + (self._name or STANDARD_INPUT), STANDARD_INPUT

    def owned(self, sources: Sequence[dict[str, Any]]) -> list[bool]:
        """Return, for each source, whether its file was read or has left a directory that was. Raises ManifestError."""
        read = {Path(file) for place in self._places for file in manifest_files(str(place.path), self._is_recursive)}

        def owns(place: _Place, key: str) -> bool:
            path = place.root / key
            is_below = path.is_relative_to(place.path) if self._is_recursive else path.parent == place.path
            return key != STANDARD_INPUT and (path in read or (is_below and not os.path.lexists(path)))

        return [
            any(place.name == source["name"] and owns(place, source["keys"][0]) for place in self._places)
            for source in sources
        ]

    def includes(self, source: dict[str, Any], file: str) -> bool:
        """Return whether `file` is in the set of a job's `source`. A copy elsewhere on this host is not."""
        folders = [place.path if place.path.is_dir() else place.path.parent for place in self._places]
        is_near = any(Path("/", source["keys"][0]).is_relative_to(folder) for folder in folders)
        return source["name"] == self._locate(file)[0] and (is_near or source["name"] != _host_source())

    def is_part_of(self, source: dict[str, Any], file: str) -> bool:
        """Return whether a job's `source` shows that `file` is in a subfolder of a set that was named before."""
        (name, path), key = self._locate(file), source["keys"][0]
        is_deeper = key.endswith(f"/{path}") and str(file_path(file)).endswith(f"/{key}")
        return source["name"] == name and is_deeper


def is_pipe(file: str) -> bool:
    """Return whether an input exists, but is neither a regular file nor a directory."""
    return file == STANDARD_INPUT or (file_path(file) is None and Path(file).exists() and not Path(file).is_dir())


def _host_source() -> str:
    return PREFIX + socket.gethostname()


def _identify(folder: Path) -> tuple[str, Path]:
    """Return the source name and the root of a folder's git repository, or else of this machine."""
    root = next((path for path in (folder, *folder.parents) if os.path.lexists(path / ".git")), None)
    if root is None:
        return _host_source(), Path("/")
    remote = (_remote_of(root) or str(root)).removeprefix("file://").rstrip("/").removesuffix(".git").rstrip("/")
    # SSH and HTTPS give the same name. The user part is dropped, because in CI it often holds a token.
    if not remote.startswith(("/", ".")) and (found := _REMOTE.fullmatch(remote)):
        return f"{PREFIX}{found['host']}/{found['path']}".lower(), root
    return f"{_host_source()}:{os.path.normpath(root / remote)}", root


def _remote_of(root: Path) -> str:
    """Return the URL of a repository's `origin`, or "" if it has none or git is not installed."""
    # In CI, the checkout often belongs to another user.
    command = ["git", "-C", str(root), "-c", f"safe.directory={root}", "config", "--get", "remote.origin.url"]
    try:
        return subprocess.run(command, capture_output=True, timeout=GIT_TIMEOUT_S).stdout.decode().strip()
    except OSError, subprocess.TimeoutExpired, UnicodeDecodeError:
        return ""
