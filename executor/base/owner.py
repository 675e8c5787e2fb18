"""Labels and marks that identify the processes and containers of a node."""

import hashlib
import os
import secrets
from dataclasses import dataclass
from pathlib import Path

DIRECTORY_NAME = "supervisor"
"""The subdirectory of the data directory that holds the id file and the supervisors' sockets."""
ID_BYTES = 8


@dataclass(frozen=True, kw_only=True, slots=True)
class Owner:
    """The identity with which a node labels its commands and containers."""

    instance: str
    """An id of the node's data directory. No two nodes share it, even in clusters with the same configuration."""
    node: str
    directory: str
    """The absolute path of the directory for the supervisors' sockets."""
    supervisor: str = ""
    """The id of the supervisor process that starts the attempts. Empty in the node process."""

    @classmethod
    def of(cls, data_dir: Path, node: str) -> Owner:
        """Return the identity of the node in `data_dir`, creating its id file on first use. Raises OSError.

        A copy of the directory has another path or inode, and so another identity. The random part separates
        directories that have the same path and inode in different containers.
        """
        directory = data_dir.resolve() / DIRECTORY_NAME
        directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        directory.mkdir(mode=0o700, exist_ok=True)
        file = directory / "id"
        if not file.exists() or not file.stat().st_size:
            file.write_text(secrets.token_hex(ID_BYTES))
        seed = b"%b %d %b" % (file.read_bytes(), file.stat().st_ino, os.fsencode(directory))
        return cls(instance=hashlib.sha256(seed).digest()[:ID_BYTES].hex(), node=node, directory=str(directory))

    @property
    def labels(self) -> dict[str, str]:
        """The Docker labels shared by all of this node's containers, including those from before a restart."""
        return {"horae.instance": self.instance, "horae.node": self.node}

    @property
    def prefix(self) -> str:
        """The start of `mark` that stays the same when the node restarts."""
        return f"{self.instance}/{self.node}/"

    @property
    def mark(self) -> str:
        """The HORAE_MARK environment value that identifies the commands that one supervisor started."""
        return f"{self.prefix}{self.supervisor}"
