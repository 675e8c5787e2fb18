"""The users and mounts that a node allows, and the teams that may use them."""

import re
from dataclasses import dataclass
from pathlib import PurePosixPath

USER_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.$-]{0,63}")
VOLUME_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{1,127}")
_ENTRY = re.compile(r"(?P<name>[^:@\0]+)(?P<read_only>:ro)?(?:@(?P<team>[a-z0-9][a-z0-9._-]*))?")


@dataclass(frozen=True, slots=True)
class Allowed:
    """An entry of `--allow-users` or `--allow-mounts`, written as NAME[:ro][@TEAM]."""

    name: str
    """A user, a volume or an absolute path."""
    team: str | None = None
    """None allows every team."""
    is_read_only: bool = False

    def allows(self, team: str) -> bool:
        return self.team in (None, team)


def parse_users(text: str) -> tuple[Allowed, ...]:
    """Parse a comma-separated list of users. Raises ValueError."""
    users = _parse(text, "USER or USER@TEAM")
    for user in users:
        if user.is_read_only or not USER_NAME.fullmatch(user.name):
            raise ValueError(f"{user.name!r}: expected USER or USER@TEAM")
    return users


def parse_mounts(text: str) -> tuple[Allowed, ...]:
    """Parse a comma-separated list of paths and volumes. Raises ValueError."""
    mounts = _parse(text, "SOURCE[:ro][@TEAM], such as /srv/data:ro@billing")
    for mount in mounts:
        if not is_plain_path(mount.name) and not VOLUME_NAME.fullmatch(mount.name):
            raise ValueError(f"{mount.name!r}: expected a volume name, or an absolute path without ..")
    return mounts


def is_plain_path(text: str) -> bool:
    """Return True for an absolute path without `..`."""
    return text.startswith("/") and "\0" not in text and ".." not in PurePosixPath(text).parts


def _parse(text: str, expected: str) -> tuple[Allowed, ...]:
    entries = []
    for word in filter(None, map(str.strip, text.split(","))):
        if (match := _ENTRY.fullmatch(word)) is None:
            raise ValueError(f"{word!r}: expected {expected}")
        entries.append(Allowed(match["name"], match["team"], bool(match["read_only"])))
    return tuple(entries)
