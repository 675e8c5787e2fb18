"""The commands about API tokens (tokens.py)."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.model.limits import TOKEN_ID_LENGTH_MAX
from statemachine.model.token_records import Token
from statemachine.protocol.command_types import Command, Reply


class CreateToken(Command, frozen=True, kw_only=True, tag="create_token"):
    """Let somebody in. The proposer made the secret and hands over its digest; the machine itself stamps the time."""

    token: Token


class RevokeToken(Command, frozen=True, kw_only=True, tag="revoke_token"):
    """Let them in no more. `team`: only if the token is that team's (any other is `unknown_token`)."""

    token_id: Annotated[str, Meta(min_length=1, max_length=TOKEN_ID_LENGTH_MAX)]
    team: str | None = None


class TokenReply(Reply, frozen=True, kw_only=True, tag="token"):
    """code: ok | unknown_token | token_name_taken | tokens_limit."""
