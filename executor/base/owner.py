"""Labels and marks that identify the processes and containers of a node."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class Owner:
    """The identity of a node process, used to label the commands and containers that it starts."""

    cluster: str
    node: str
    incarnation: str
    """An id that differs for every start of the node."""

    @property
    def labels(self) -> dict[str, str]:
        """The Docker labels shared by all of this node's containers, including those from before a restart."""
        return {"horae.cluster": self.cluster, "horae.node": self.node}

    @property
    def prefix(self) -> str:
        """The start of `mark` that stays the same when the node restarts."""
        return f"{self.cluster}/{self.node}/"

    @property
    def mark(self) -> str:
        """The HORAE_MARK environment value that identifies the commands that this node process started."""
        return f"{self.prefix}{self.incarnation}"
