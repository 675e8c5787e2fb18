"""Name the restriction of the node's sandbox that a failed command ran into.

A path counts only if the command names it or complains about it, and if this process's mounts treat it differently from
those of process 1. A node without a sandbox, or in a container, therefore never gets the blame.
"""

import os
import re
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import NamedTuple

SANDBOX_MARKER = "; the sandbox of "
"""The start of the text that is added to an attempt's detail."""
OUTPUT_BYTES_MAX = 2048
"""The length of the end of a command's output that is searched for errors."""
SCRIPT_CHARS_MAX = 8192
PATHS_MAX = 16
SHOWN_CHARS_MAX = 40
_PATH = re.compile(r"(?<![\w.:/~}-])/[\w.@+/-]+", re.ASCII)
_REDIRECTION = re.compile(rf">\s*[\"']?({_PATH.pattern})", re.ASCII)
_HOME = re.compile(r"~(?=/|\s|$)|\$HOME\b|\$\{HOME\}|^\.(?=/)")
_NOT_THERE = re.compile(r"Permission denied|No such file|not found|can't cd|Directory nonexistent|cannot open")
_READ_ONLY = "Read-only file system"
_HOMES = ("/home", "/root", "/run/user")
_PRIVATE_SETTINGS = {"/tmp": "TemporaryFileSystem", "/var/tmp": "BindPaths", "/dev": "PrivateDevices"}
_PROCESS_LIMITS = (
    ("no new privileges", "NoNewPrivs:\t1", "forbids sudo and setuid programs", "set NoNewPrivileges=no"),
    ("Address family not supported", "Seccomp:\t2", "restricts socket types", "clear RestrictAddressFamilies="),
)
"""A program's error, the line of /proc/self/status that confirms the cause, the restriction and its remedy."""


class Mount(NamedTuple):
    """A line of /proc/PID/mountinfo. `root` is the directory of the device that appears at `point`."""

    device: str
    root: PurePosixPath
    point: PurePosixPath
    is_read_only: bool

    def origin(self, path: PurePosixPath) -> tuple[str, PurePosixPath]:
        """Return the device and the place on it of a path below this mount."""
        return self.device, self.root / path.relative_to(self.point)


def sandbox_hint(words: Sequence[str], home: str, output: str) -> str:
    """Return the text to add to a failure's detail, or "". `words` are the command's arguments and directory."""
    script = "\n".join(_HOME.sub(lambda _: home, word) for word in words[:PATHS_MAX])[:SCRIPT_CHARS_MAX]
    found = next(_restrictions(script, output), None)
    if found is None:
        return ""
    restriction, remedy = found
    unit = re.search(r"/([\w@.-]+\.service)$", _read("/proc/self/cgroup"), re.MULTILINE)
    if unit is None:
        return f"{SANDBOX_MARKER}this node {restriction}; if it is a systemd unit, {remedy}"
    return f"{SANDBOX_MARKER}{unit[1]} {restriction}; {remedy} with `systemctl edit {unit[1]}`, and restart it"


def _restrictions(script: str, output: str) -> Iterator[tuple[str, str]]:
    """Yield (restriction, remedy) for the paths in the output's errors first, and then for those in the script."""
    for error, status, restriction, remedy in _PROCESS_LIMITS:
        if error in output and status in _read("/proc/self/status"):
            yield restriction, remedy
    if _mounts("self") == _mounts("1"):
        return
    lines = output.splitlines()[::-1]
    unwritable = [path for line in lines if _READ_ONLY in line for path in _PATH.findall(line)[::-1]]
    missing = [path for line in lines if _NOT_THERE.search(line) for path in _PATH.findall(line)[::-1]]
    for path, own, host in _differences(unwritable):
        if own.is_read_only and not host.is_read_only:
            yield _read_only(path, own)
    for path, own, host in _differences(missing):
        if _is_hidden(own):
            yield _hidden(own)
        elif own.origin(path) != host.origin(path) and (setting := _PRIVATE_SETTINGS.get(str(own.point))):
            yield f"has its own {own.point}, without the host's files", f"clear {setting}="
    yield from (_hidden(own) for _, own, _ in _differences(_PATH.findall(script)) if _is_hidden(own))
    for path, own, host in _differences(_REDIRECTION.findall(script)):
        if own.is_read_only and not host.is_read_only and not path.is_relative_to("/dev"):
            yield _read_only(path, own)
    if _READ_ONLY in output and not unwritable:  # The error has a relative path.
        for _, own, host in _differences(["/"]):
            if own.is_read_only and not host.is_read_only:
                yield "makes most directories read-only", "list those that the command writes to in ReadWritePaths="


def _is_hidden(mount: Mount) -> bool:
    return "inaccessible" in mount.root.parts  # systemd mounts /run/systemd/inaccessible/* over such paths.


def _hidden(mount: Mount) -> tuple[str, str]:
    return f"hides {mount.point}", "set ProtectHome=no" if str(mount.point) in _HOMES else "change InaccessiblePaths="


def _read_only(path: PurePosixPath, mount: Mount) -> tuple[str, str]:
    if _is_hidden(mount):
        return _hidden(mount)
    # The unit does not start if a directory in ReadWritePaths is missing.
    folder = next(one for one in (path, *path.parents) if len(str(one)) <= SHOWN_CHARS_MAX and os.path.isdir(one))  # noqa: PTH112
    return f"makes {folder} read-only", f"add ReadWritePaths={folder}"


def _differences(texts: Sequence[str]) -> Iterator[tuple[PurePosixPath, Mount, Mount]]:
    """Yield each path whose mount differs from that of process 1, with both mounts."""
    for text in islice(dict.fromkeys(texts), PATHS_MAX):
        path = PurePosixPath(os.path.normpath("/" + text.lstrip("/")))
        own, host = (_mount_of(path, process) for process in ("self", "1"))
        if own is not None and host is not None and own != host:
            yield path, own, host


def _mount_of(path: PurePosixPath, process: str) -> Mount | None:
    mounts = _mounts(process)
    return next((mounts[place] for place in (path, *path.parents) if place in mounts), None)


@cache
def _mounts(process: str) -> dict[PurePosixPath, Mount]:
    """Return the top mount at each mount point of a process, or nothing if /proc hides them."""
    lines = (line.split() for line in _read(f"/proc/{process}/mountinfo").splitlines())
    mounts = (Mount(row[2], PurePosixPath(row[3]), PurePosixPath(row[4]), row[5].startswith("ro")) for row in lines)
    return {mount.point: mount for mount in mounts}


def _read(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""
