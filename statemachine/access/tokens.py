"""Create and revoke API tokens. The HTTP API enforces their roles."""

from collections.abc import Callable, Iterator
from itertools import islice

import msgspec

from statemachine.model.fair_share import within_share
from statemachine.model.limits import (
    LABEL_LENGTH_MAX,
    LOGINS_PRUNE_MAX,
    NAME_LENGTH_MAX,
    PERSON_LOGINS_MAX,
    RUN_ON_MAX,
    TEAM_LENGTH_MAX,
    TIME_MS_MAX,
    TOKEN_DIGEST_BYTES,
    TOKEN_ID_LENGTH_MAX,
    TOKENS_MAX,
)
from statemachine.model.records import LOGIN_ID_PREFIX, JoinedNode, Token
from statemachine.protocol.codec import decode_token, encode
from statemachine.protocol.commands import CreateToken, RevokeToken, TokenReply, UseJoinToken
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import pair_key, pair_prefix
from statemachine.store.usage import add_to_count, count_of

_LOGINS = ":logins"
"""The owner that login tokens count against, so that together they get the share of one team."""


def create_token(ctx: ApplyContext, command: CreateToken) -> TokenReply:
    """Store a token. Names are unique within a team, so that one team cannot probe or take the names of another."""
    token = command.token
    error = _validation_error(token)
    if error is not None:
        return TokenReply(code="malformed", detail=error)
    tables, name_key = ctx.tables, _name_key(token)
    if ctx.transaction.get(name_key, db=tables.token_names) is not None or find_token(ctx, token.token_id) is not None:
        return TokenReply(code="token_name_taken")
    if token.person is not None:
        _prune_logins(ctx, token.person)
    held, used = (
        count_of(ctx.transaction, tables.token_counts, _owner(token)),
        ctx.transaction.count(tables.tokens),
    )
    if not within_share(held=held, used=used, capacity=TOKENS_MAX, use_reserve=_owner(token) is None):
        return TokenReply(code="tokens_limit")
    add_to_count(ctx.transaction, tables.token_counts, _owner(token), 1)
    stored = msgspec.structs.replace(token, created_ms=ctx.now_ms)
    ctx.transaction.put(token.token_id.encode(), encode(stored), db=tables.tokens)
    ctx.transaction.put(name_key, token.token_id.encode(), db=tables.token_names)
    return TokenReply()


def revoke_token(ctx: ApplyContext, command: RevokeToken) -> TokenReply:
    """Delete a token."""
    token = find_token(ctx, command.token_id)
    if token is None or command.team not in (None, token.team):
        return TokenReply(code="unknown_token")
    _delete(ctx, token)
    return TokenReply()


def use_join_token(ctx: ApplyContext, command: UseJoinToken) -> TokenReply:
    """Count a machine against a join token. Its address does not identify it, because anybody can claim that."""
    token = find_token(ctx, command.token_id)
    if token is None or token.has_expired(ctx.now_ms):
        return TokenReply(code="unknown_token")
    others = token.joined_besides(command.machine)
    if len(others) >= token.joins_max:
        return TokenReply(code="token_used_up")
    namesakes = (one for one in _recently_joined(ctx) if one.node == command.node and one.machine != command.machine)
    if any(one.raft != command.raft for one in namesakes):
        return TokenReply(code="node_id_taken")
    joined = (*others, JoinedNode(node=command.node, raft=command.raft, machine=command.machine))
    stored = msgspec.structs.replace(token, joined=joined)
    ctx.transaction.put(token.token_id.encode(), encode(stored), db=ctx.tables.tokens)
    return TokenReply()


def _recently_joined(ctx: ApplyContext) -> Iterator[JoinedNode]:
    """Yield the nodes of the valid join tokens. Machines that join at the same time choose the same free ID."""
    for _, value in ctx.transaction.rows(b"", db=ctx.tables.tokens):
        token = decode_token(value)
        if not token.has_expired(ctx.now_ms):
            yield from token.joined


def _delete(ctx: ApplyContext, token: Token) -> None:
    add_to_count(ctx.transaction, ctx.tables.token_counts, _owner(token), -1)
    ctx.transaction.delete(token.token_id.encode(), db=ctx.tables.tokens)
    ctx.transaction.delete(_name_key(token), db=ctx.tables.token_names)


def _prune_logins(ctx: ApplyContext, person: str) -> None:
    """Delete some expired login tokens, and the person's oldest if there is no room for another."""
    oldest = islice(ctx.transaction.rows(LOGIN_ID_PREFIX.encode(), db=ctx.tables.tokens), LOGINS_PRUNE_MAX)
    for token in [decode_token(value) for _, value in oldest]:
        if token.has_expired(ctx.now_ms):
            _delete(ctx, token)
    own = [token_id for _, token_id in ctx.transaction.rows(_logins_prefix(person), db=ctx.tables.token_names)]
    if len(own) >= PERSON_LOGINS_MAX:
        revoke_token(ctx, RevokeToken(now_ms=ctx.now_ms, token_id=own[0].decode()))


def _owner(token: Token) -> str | None:
    return token.team if token.person is None else _LOGINS


def _logins_prefix(person: str) -> bytes:
    return pair_prefix(f"\0{person}")  # The name of an API token cannot contain NUL.


def _name_key(token: Token) -> bytes:
    if token.person is not None:
        return _logins_prefix(token.person) + token.token_id.encode()
    return pair_key(token.name, token.team or "")


def find_token(ctx: ApplyContext, token_id: str) -> Token | None:
    token: Token | None = ctx.transaction.load(token_id.encode(), ctx.tables.tokens, decode_token)
    return token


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
    ("person", lambda token: bool(token.roles) == (token.person is not None)),
    ("digest", lambda token: len(token.digest) == TOKEN_DIGEST_BYTES),
    ("expires_ms", lambda token: token.expires_ms is None or 0 <= token.expires_ms <= TIME_MS_MAX),
)
