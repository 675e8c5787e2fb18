"""The system users that commands run as."""

import logging
import os
import pwd
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from executor.process.allow_list import Allowed

CAPABILITIES = {"CAP_KILL": 5, "CAP_SETGID": 6, "CAP_SETUID": 7}
"""The Linux capabilities for starting and killing another user's processes, and their bit numbers."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class User:
    name: str
    uid: int
    gid: int
    home: str

    @classmethod
    def own(cls) -> User:
        """Return this process's user. One without an account, as is common in containers, is named by its uid."""
        try:
            entry = pwd.getpwuid(os.geteuid())
        except KeyError:
            return cls(str(os.geteuid()), os.geteuid(), os.getegid(), "/")
        return cls(entry.pw_name, entry.pw_uid, entry.pw_gid, entry.pw_dir)

    @classmethod
    def named(cls, name: str) -> User:
        """Look up a user. Raises LookupError."""
        try:
            entry = pwd.getpwnam(name)
        except KeyError:
            raise LookupError(f"the user {name} does not exist on this node") from None
        return cls(entry.pw_name, entry.pw_uid, entry.pw_gid, entry.pw_dir)

    def become(self) -> None:
        """Permanently switch this process to the user and its groups. Raises OSError."""
        os.setgroups(os.getgrouplist(self.name, self.gid))
        os.setresgid(self.gid, self.gid, self.gid)
        os.setresuid(self.uid, self.uid, self.uid)

    def can_read(self, path: Path) -> bool:
        """Return True if the user can read the file or enter the directory. Raises OSError if switching users fails."""
        test = ["/bin/sh", "-c", 'test "$@"', "sh", "-x" if path.is_dir() else "-r", str(path.absolute())]
        groups = os.getgrouplist(self.name, self.gid)
        return not subprocess.call(test, user=self.uid, group=self.gid, extra_groups=groups, env={}, cwd="/")


def is_allowed(name: str, team: str, allowed: Sequence[Allowed], own: User) -> bool:
    """Return True if a team may run commands as a user. The node's own user is allowed unless it is listed."""
    entries = [entry for entry in allowed if entry.name == name]
    return any(entry.allows(team) for entry in entries) if entries else name == own.name


def check_switching(allowed: Sequence[Allowed], private_paths: Sequence[Path]) -> None:
    """Raise ValueError unless this process can run commands as the users, and they cannot read `private_paths`."""
    own = User.own()
    if any(entry.team for entry in allowed) and is_allowed(own.name, "", allowed, own):
        message = "allow-users: teams are not separated, because all may run commands as %s; add %s@TEAM to prevent it"
        logger.warning(message, own.name, own.name)
    for name in sorted({entry.name for entry in allowed} - {own.name}):
        if missing := _missing_capabilities():
            raise ValueError(
                f"the node runs as {own.name} and cannot switch to {name}; run it as root, or give it "
                f"{' '.join(missing)} as deploy/horae.service describes"
            )
        try:
            user = User.named(name)
            readable = [path for path in private_paths if user.uid not in (0, own.uid) and user.can_read(path)]
        except LookupError as error:
            raise ValueError(f"{error}; create it, or remove it from the list") from None
        except OSError as error:
            raise ValueError(f"the node cannot switch to {name}: {error.strerror}") from None
        if readable:
            raise ValueError(f"commands of {name} could read {readable[0]}; run `chmod go= {readable[0]}`")


def _missing_capabilities() -> list[str]:
    status = Path("/proc/self/status").read_text()
    effective = int(status.partition("CapEff:")[2].split()[0], 16)
    return [name for name, bit in CAPABILITIES.items() if not effective >> bit & 1]
