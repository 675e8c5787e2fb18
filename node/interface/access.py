"""Callers, API tokens and audit log filters."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Annotated, Literal, get_args

import msgspec

from statemachine.model.fields import doc
from statemachine.model.records import ROLES, AuditEntry, Token, TokenRole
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


class TokenRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create an API token."""

    name: Annotated[str, doc("Unique name that identifies the token's holder.", "Name")]
    role: Annotated[
        TokenRole,
        doc(
            "Each role includes the previous ones. `viewer` reads. `operator` pauses, resumes, runs, cancels, "
            "redrives and backfills. `editor` changes jobs, calendars and secrets. "
            "`admin` manages teams, tokens and the cluster. "
            "`worker` is separate: it only lets `horae worker` join.",
            "Role",
        ),
    ]
    team: Annotated[
        str | None, doc("The only team that the token can access, or null for cluster-wide access.", "Team")
    ] = None
    expires_at: Annotated[str | None, doc("Token expiry time, or null if it never expires.", "Expiry")] = None
    tags: Annotated[
        dict[str, str],
        doc(
            "For a worker token: tags that its workers get. They then run only jobs whose `run_on` has all of them.",
            "Tags",
        ),
    ] = {}


@dataclass(frozen=True, kw_only=True, slots=True)
class TokenCreated:
    """A new token and its value, which is never stored."""

    token: Token
    text: str = field(repr=False)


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


@dataclass(frozen=True, kw_only=True, slots=True)
class AuditFilter:
    """Criteria for listing audit entries. An entry must match all that are set. `to_ms` is exclusive."""

    team: str | None = None
    caller_id: str | None = None
    verb: str | None = None
    about: str | None = None
    from_ms: int | None = None
    to_ms: int | None = None

    def fits(self, entry: AuditEntry) -> bool:
        return (
            self.team in (None, entry.team)
            and self.caller_id in (None, entry.caller_id)
            and self.verb in (None, entry.verb)
            and self.about in (None, entry.about, entry.name)
            and (self.from_ms is None or entry.at_ms >= self.from_ms)
            and (self.to_ms is None or entry.at_ms < self.to_ms)
        )


ANY_CHANGE = AuditFilter()
