"""The caller of a request, and the actions that the audit log records."""

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any, Literal, get_args

from statemachine.access.audit_actions import CommandAction
from statemachine.model.records import ALL_TEAMS, ROLES, Role, TokenRole
from statemachine.protocol.commands import AuditedCommand

PERSON_PREFIX, JWT_PREFIX = "sso:", "jwt:"
"""The start of the ID and name of a caller who signed in, and of one who sent a JWT."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Caller:
    """An authenticated client. `team` is None if it is not limited to a team.

    A caller from single sign-on has several `roles`. `role` and `team` are then always one of them, so code that reads
    only those two never grants too much.
    """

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
    roles: Mapping[str, Role] = field(default_factory=dict, hash=False)
    """From single sign-on, the role in each team or in ALL_TEAMS. Empty for an API token."""
    teams: tuple[str, ...] = ()
    """The teams of `roles` in which the caller may make the current request, if `team` is set."""
    default_team: str | None = None
    """The team of `roles` that a request without one is about: the only one, or the one that the client selected."""
    login_id: str | None = None
    """The ID of the caller's login token."""

    @classmethod
    def with_roles(cls, roles: Mapping[str, Role], **fields: Any) -> Caller:
        """Return a caller with at least one role."""
        named = [team for team in roles if team != ALL_TEAMS]
        assert roles, "the caller would be a viewer of all teams"
        default = named[0] if len(named) == 1 else None
        return cls(role="viewer", roles=roles, default_team=default, **fields).limited_to("viewer")

    def limited_to(self, minimum: TokenRole) -> Caller:
        """Return this caller in only those teams of `roles` in which it has the minimum role, if there are any."""
        enough = ROLES[ROLES.index(minimum) :] if minimum in ROLES else ()
        if not (teams := tuple(team for team, role in self.roles.items() if role in enough)):
            return self
        if ALL_TEAMS in teams:
            return replace(self, role=self.roles[ALL_TEAMS], team=None, teams=())
        team = self.default_team if self.default_team and self.default_team in teams else teams[0]
        return replace(self, role=self.roles[team], team=team, teams=teams)

    def describe_roles(self) -> str:
        """Return text such as "editor in billing, viewer in all teams", or only the role of an API token."""
        parts = (f"{role} in {'all teams' if team == ALL_TEAMS else team}" for team, role in self.roles.items())
        return ", ".join(parts) or self.role

    def may(self, role: TokenRole) -> bool:
        """Return whether the caller has at least this role. `worker` and `join` are outside that order."""
        if role in ROLES and self.role in ROLES:
            return ROLES.index(self.role) >= ROLES.index(role)
        return role == self.role


CALLER: ContextVar[Caller | None] = ContextVar("caller", default=None)
"""The caller of the current request, inherited by the tasks that it starts. None for a node's own work."""
HAS_CLIENT_LEFT: ContextVar[Callable[[], bool]] = ContextVar("has_client_left", default=lambda: False)
"""A function that returns whether the connection of the current request is closed."""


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
    "revoke_owner",
    "deny_request",
]
"""Audited operations that are not state machine commands."""
AUDIT_VERBS: tuple[str, ...] = (
    *(kind.__struct_config__.tag for kind in get_args(AuditedCommand)),
    *get_args(CommandAction),
    *get_args(AuditAction),
)
