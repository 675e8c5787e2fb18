"""Who calls, as the API found out: known to everything that is done for a request, without being handed on by hand.

A context variable holds it, since each request is worked on in a task of its own, and tasks that it starts inherit it.
What a node does by itself has no caller."""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Annotated, Literal, Protocol, get_args

import msgspec

from node.interface.paging import LIST_LIMIT_DEFAULT, Consistency, Page
from statemachine.model.fields import doc
from statemachine.model.records import ROLES, AuditEntry, Role, Token
from statemachine.protocol.commands import AuditedCommand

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


class TokenRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/tokens."""

    name: Annotated[str, doc("Unique name that identifies the token's holder.")]
    role: Annotated[
        Role,
        doc(
            "Each role includes the previous ones. `viewer` reads. `operator` pauses, resumes, runs, cancels, "
            "redrives and backfills. `editor` changes jobs, calendars and secrets. "
            "`admin` manages teams, tokens and the cluster."
        ),
    ]
    team: Annotated[str | None, doc("The only team that the token can access, or null for cluster-wide access.")] = None
    expires_at: Annotated[str | None, doc("Token expiry time, or null if it never expires.")] = None


@dataclass(frozen=True, kw_only=True, slots=True)
class TokenCreated:
    """A token, and its text: shown this once, and kept nowhere."""

    token: Token
    text: str = field(repr=False)


TokenPage = Page[Token]

AuditAction = Literal["backup", "drain", "undrain", "transfer_leadership", "add_member", "remove_member"]
"""Audited operations that are not state machine commands."""
AUDIT_VERBS: tuple[str, ...] = (
    *(kind.__struct_config__.tag for kind in get_args(AuditedCommand)),
    *get_args(AuditAction),
)


@dataclass(frozen=True, kw_only=True, slots=True)
class AuditFilter:
    """Which changes: all that is given must fit. from inclusive, to exclusive."""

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
            and self.about in (None, entry.about)
            and (self.from_ms is None or entry.at_ms >= self.from_ms)
            and (self.to_ms is None or entry.at_ms < self.to_ms)
        )


ANY_CHANGE = AuditFilter()


AuditPage = Page[AuditEntry]


class AccessScheduler(Protocol):
    """The part of a scheduler that knows who may call."""

    async def create_token(self, draft: TokenRequest) -> TokenCreated:
        """Conflict if another token has the name."""
        ...

    async def tokens(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> TokenPage:
        """In order of their making; expired ones, too. `team`: only that team's."""
        ...

    async def revoke_token(self, token_id: str, *, team: str | None = None) -> None:
        """From now on nobody gets in with it: at once on this node, on the others as soon as they have heard of it,
        which takes milliseconds. `team`: only if it is that team's. NotFound if there is none."""
        ...

    async def audit(
        self,
        *,
        where: AuditFilter = ANY_CHANGE,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> AuditPage:
        """Who changed what, newest first. A page may be short, or empty, and still have a next."""
        ...

    async def requires_tokens(self) -> bool:
        """Return whether the cluster requires tokens. Raises Unavailable if this node cannot know, because it has not
        caught up with the cluster since it started."""
        ...

    async def caller_of(self, text: str) -> Caller:
        """Whose token this is. Raises Unauthorized; Unavailable if this node does not know it and cannot ask."""
        ...

    def fence_of(self, run_id: str, text: str) -> int | None:
        """The fencing token of the attempt of that run whose target was handed this to report with; None: of none."""
        ...
