"""The record of an API token: who may do what. The token itself is kept nowhere."""

from __future__ import annotations

from typing import Literal, get_args

from statemachine.model.records import Record

Role = Literal["viewer", "operator", "editor", "admin"]
ROLES: tuple[Role, ...] = get_args(Role)
"""From the least to the most; each may do what those before it may."""
ANONYMOUS = "anonymous"
"""The caller id of requests to a cluster that requires no tokens."""


class Token(Record, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Somebody who may call the API.

    `digest` is the SHA-256 of the whole token. A slow, salted hash is for what people think up; the secret of a token
    is 256 random bits, so there is nothing to guess, and each request would have to pay for it."""

    token_id: str
    name: str
    role: Role
    team: str | None = None
    """The one team that it sees and touches; None: all of them, and what belongs to none."""
    digest: bytes
    created_ms: int = 0
    expires_ms: int | None = None
