"""The shapes of answers about who may call."""

from __future__ import annotations

from httpapi.wire.responses import AnswerType, Instant
from node.interface import Role


class TokenAnswer(AnswerType, frozen=True, kw_only=True):
    """Somebody who may call the API. `team` null: all teams."""

    token_id: str
    name: str
    role: Role
    team: str | None
    created_at: Instant
    expires_at: Instant | None


class TokenCreatedAnswer(TokenAnswer, frozen=True, kw_only=True):
    """A new token; `token` is shown this once."""

    token: str


class TokenPageAnswer(AnswerType, frozen=True, kw_only=True):
    """A page of tokens."""

    items: list[TokenAnswer]
    next_cursor: str | None


class SecretAnswer(AnswerType, frozen=True, kw_only=True):
    """A secret, without its value."""

    name: str
    team: str
    version: int
    created_at: Instant
    updated_at: Instant


class SecretPageAnswer(AnswerType, frozen=True, kw_only=True):
    """A page of secrets."""

    items: list[SecretAnswer]
    next_cursor: str | None


class AuditAnswer(AnswerType, frozen=True, kw_only=True):
    """A change that somebody asked for."""

    number: int
    at: Instant
    caller: str
    caller_name: str
    address: str
    verb: str
    about: str
    name: str | None
    team: str | None
    version_before: int | None
    version_after: int | None
    outcome: str


class AuditPageAnswer(AnswerType, frozen=True, kw_only=True):
    """A page of changes, newest first."""

    items: list[AuditAnswer]
    next_cursor: str | None
