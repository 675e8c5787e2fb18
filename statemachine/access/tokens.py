"""Create and revoke API tokens. The HTTP API enforces their roles."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from statemachine.model.fair_share import within_share
from statemachine.model.limits import (
    LABEL_LENGTH_MAX,
    NAME_LENGTH_MAX,
    RUN_ON_MAX,
    TEAM_LENGTH_MAX,
    TIME_MS_MAX,
    TOKEN_DIGEST_BYTES,
    TOKEN_ID_LENGTH_MAX,
    TOKENS_MAX,
)
from statemachine.model.records import Token
from statemachine.protocol.codec import decode_token, encode
from statemachine.protocol.commands import CreateToken, RevokeToken, TokenReply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import pair_key
from statemachine.store.usage import add_to_count, count_of


def create_token(ctx: ApplyContext, command: CreateToken) -> TokenReply:
    """Store a token. Names are unique within a team, so that one team cannot probe or take the names of another."""
    token = command.token
    error = _validation_error(token)
    if error is not None:
        return TokenReply(code="malformed", detail=error)
    tables, name_key = ctx.tables, _name_key(token)
    if ctx.transaction.get(name_key, db=tables.token_names) is not None or find_token(ctx, token.token_id) is not None:
        return TokenReply(code="token_name_taken")
    held, used = (
        count_of(ctx.transaction, tables.token_counts, token.team),
        ctx.transaction.count(tables.tokens),
    )
    if not within_share(held=held, used=used, capacity=TOKENS_MAX, use_reserve=token.team is None):
        return TokenReply(code="tokens_limit")
    add_to_count(ctx.transaction, tables.token_counts, token.team, 1)
    stored = msgspec.structs.replace(token, created_ms=ctx.now_ms)
    ctx.transaction.put(token.token_id.encode(), encode(stored), db=tables.tokens)
    ctx.transaction.put(name_key, token.token_id.encode(), db=tables.token_names)
    return TokenReply()


def revoke_token(ctx: ApplyContext, command: RevokeToken) -> TokenReply:
    """Delete a token."""
    token = find_token(ctx, command.token_id)
    if token is None or command.team not in (None, token.team):
        return TokenReply(code="unknown_token")
    add_to_count(ctx.transaction, ctx.tables.token_counts, token.team, -1)
    ctx.transaction.delete(command.token_id.encode(), db=ctx.tables.tokens)
    ctx.transaction.delete(_name_key(token), db=ctx.tables.token_names)
    return TokenReply()


def _name_key(token: Token) -> bytes:
    return pair_key(token.name, token.team or "")


def find_token(ctx: ApplyContext, token_id: str) -> Token | None:
    return ctx.transaction.read(token_id.encode(), ctx.tables.tokens, decode_token)


def is_worker_token(ctx: ApplyContext, token_id: str) -> bool:
    """Return whether the token is a worker token that is neither revoked nor expired."""
    token = find_token(ctx, token_id)
    return token is not None and token.admits_workers(ctx.now_ms)


def _validation_error(token: Token) -> str | None:
    return next((f"token.{field} is out of range" for field, is_valid in _CHECKS if not is_valid(token)), None)


_CHECKS: tuple[tuple[str, Callable[[Token], bool]], ...] = (
    ("token_id", lambda token: 1 <= len(token.token_id) <= TOKEN_ID_LENGTH_MAX and "\0" not in token.token_id),
    ("name", lambda token: 1 <= len(token.name) <= NAME_LENGTH_MAX),
    ("team", lambda token: token.team is None or 1 <= len(token.team) <= TEAM_LENGTH_MAX),
    ("tags", lambda token: len(token.tags) <= RUN_ON_MAX),
    ("tags", lambda token: all(len(text) <= LABEL_LENGTH_MAX for tag in token.tags.items() for text in tag)),
    ("digest", lambda token: len(token.digest) == TOKEN_DIGEST_BYTES),
    ("expires_ms", lambda token: token.expires_ms is None or 0 <= token.expires_ms <= TIME_MS_MAX),
)
