"""Labels and marks that identify the processes and containers of a node."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class Owner:
    """One start of a node in a cluster."""

    cluster: str
    node: str
    incarnation: str
    """An id that differs for every start of the node."""

    @property
    def labels(self) -> dict[str, str]:
        """The Docker labels of all containers of this node, from any start."""
        return {"horae.cluster": self.cluster, "horae.node": self.node}

    @property
    def prefix(self) -> str:
        """The prefix of the process marks of this node, from any start."""
        return f"{self.cluster}/{self.node}/"

    @property
    def mark(self) -> str:
        """The mark of the processes created since this start."""
        return f"{self.prefix}{self.incarnation}"
