"""Who calls, as the API found out: known to everything that is done for a request, without being handed on by hand.

A context variable holds it, since each request is worked on in a task of its own, and tasks that it starts inherit it.
What a node does by itself has no caller."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field

from statemachine.model.token_records import ANONYMOUS as ANONYMOUS
from statemachine.model.token_records import ROLES, Role

CLUSTER_KEY = "cluster-key"
"""The id of those who have proven that they hold the cluster's secret."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Caller:
    """`team` None: all teams, and what belongs to none."""

    caller_id: str
    name: str
    role: Role
    team: str | None = None
    address: str = ""
    """The IP address that the request came from; another node's, if that passed it on."""
    credential: str | None = field(default=None, repr=False)
    """What it showed, as it was shown: another node that is asked in its name judges by it anew."""
    fence_token: int | None = None
    """Of the one attempt that it may report about; it may do nothing else."""

    def may(self, role: Role) -> bool:
        """Whether its role is this one or a greater one."""
        return ROLES.index(self.role) >= ROLES.index(role)


CALLER: ContextVar[Caller | None] = ContextVar("caller", default=None)
