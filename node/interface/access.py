"""The caller of a request, and the actions that the audit log records."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Literal, get_args

from statemachine.model.records import ROLES, TokenRole
from statemachine.protocol.commands import AuditedCommand

CLUSTER_KEY = "cluster-key"
"""The ID of callers that authenticate with a token derived from the cluster secret."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Caller:
    """An authenticated client. `team` is None if it is not limited to a team."""

    caller_id: str
    name: str
    role: TokenRole
    team: str | None = None
    expires_ms: int | None = None
    address: str = ""
    """The client's IP address, or the forwarding node's."""
    credential: str | None = field(default=None, repr=False)
    """The Authorization header, which is passed on when the request is forwarded."""
    fence_token: int | None = None
    """For a completion token, the one attempt that the caller may report on."""

    def may(self, role: TokenRole) -> bool:
        """Return whether the caller has at least this role. The role `worker` is outside that order."""
        if role == "worker" or self.role == "worker":
            return role == self.role
        return ROLES.index(self.role) >= ROLES.index(role)


CALLER: ContextVar[Caller | None] = ContextVar("caller", default=None)
"""The caller of the current request, inherited by the tasks that it starts. None for a node's own work."""


AuditAction = Literal[
    "backup",
    "drain",
    "undrain",
    "purge",
    "transfer_leadership",
    "add_member",
    "remove_member",
    "forget_history",
    "test_notification",
]
"""Audited operations that are not state machine commands."""
AUDIT_VERBS: tuple[str, ...] = (
    *(kind.__struct_config__.tag for kind in get_args(AuditedCommand)),
    *get_args(AuditAction),
)
