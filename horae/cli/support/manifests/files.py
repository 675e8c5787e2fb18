"""Finding and reading the files that a command's arguments name."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

from horae.cli.support.manifests.document import ManifestError
from node.base import text

FILE_BYTES_MAX = 128 * text.MIB
EXTENSIONS = (".yaml", ".yml", ".json")
STANDARD_INPUT = "-"


def manifest_files(place: str, is_recursive: bool) -> list[str]:
    """Return the manifests in a directory, without hidden ones, or else `place` itself. Raises ManifestError."""
    if place == STANDARD_INPUT or not Path(place).is_dir():
        return [place]

    def fail(error: OSError) -> NoReturn:
        raise ManifestError(f"{error.filename}: {(error.strerror or str(error)).lower()}")

    found = []
    for folder, subfolders, names in os.walk(place, onerror=fail):
        subfolders[:] = [name for name in subfolders if is_recursive and not name.startswith(".")]
        found += [Path(folder, name) for name in names if not name.startswith(".")]
    return [str(path) for path in sorted(found) if path.suffix.lower() in EXTENSIONS]


def files_in_subfolders(places: Sequence[str]) -> list[str]:
    """Return the manifests in the directories among `places` that only -R would read. Raises ManifestError."""
    every, read = (
        {os.path.normpath(file) for place in places for file in manifest_files(place, is_recursive)}
        for is_recursive in (True, False)
    )
    return sorted(every - read)


def linked_folders(places: Sequence[str]) -> list[str]:
    """Return the links to folders in the directories among `places`. They are never read."""
    found = []
    for folder, subfolders, _ in (step for place in places for step in os.walk(place)):
        subfolders[:] = sorted(name for name in subfolders if not name.startswith("."))
        found += [str(Path(folder, name)) for name in subfolders if Path(folder, name).is_symlink()]
    return found


def file_path(file: str) -> str | None:
    """Return the absolute path of an input, or None for a pipe.

    Links are not resolved, so that a link to the current release keeps its identity.
    """
    path = os.path.abspath(file)  # noqa: PTH100
    is_pipe = file == "-" or path.startswith(("/dev/stdin", "/dev/fd/", "/proc/")) or not Path(file).is_file()
    return None if is_pipe else path


def read_text(file: str, errors: str = "strict") -> str:
    """Read a file, or standard input for '-'. `errors` is as for `bytes.decode`. Raises ManifestError."""
    try:
        return text.read_text(sys.stdin.buffer if file == STANDARD_INPUT else Path(file), FILE_BYTES_MAX, errors)
    except text.UnreadableText as error:
        raise ManifestError(f"{file}: {error}") from None
