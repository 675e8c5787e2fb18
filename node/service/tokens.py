"""API tokens: made, listed, revoked, and recognized."""

from __future__ import annotations

from collections.abc import Callable

from node.base.access_keys import (
    SECRET_BYTES,
    is_cluster_token,
    new_token,
    parse_token,
    token_digest,
    token_matches,
    verify_completion_token,
)
from node.base.clock import Clock
from node.base.names import identifier_error, name_error
from node.cron.rfc3339 import parse_run_at
from node.cron.schedule import InvalidSchedule
from node.interface import TEAM_LENGTH_MAX, Conflict, Consistency, FieldError, Invalid, NotFound, Unauthorized
from node.interface.access import CLUSTER_KEY, AuditFilter, AuditPage, Caller, TokenCreated, TokenPage, TokenRequest
from node.service.core.audit import audit_page
from node.service.core.cursors import TOKENS
from node.service.core.pages import page_of
from node.service.core.proposer import Proposing, expect_ok
from node.service.core.reads import Reads
from statemachine.model.limits import TIME_MS_MAX, TOKENS_MAX
from statemachine.model.records import Token
from statemachine.protocol.commands import CreateToken, RevokeToken

TOKEN_NAME_LENGTH_MAX = 100


class Tokens:
    """`cluster_secret` may be empty: then nobody gets in by it."""

    def __init__(
        self,
        *,
        reads: Reads,
        writes: Proposing,
        clock: Clock,
        random_bytes: Callable[[int], bytes],
        cluster_secret: bytes,
    ) -> None:
        self._reads = reads
        self._writes = writes
        self._clock = clock
        self._random_bytes = random_bytes
        self._cluster_secret = cluster_secret

    async def create(self, draft: TokenRequest) -> TokenCreated:
        now_ms = self._clock.wall_ms()
        token_id = self._writes.make_id()
        text = new_token(token_id, self._random_bytes(SECRET_BYTES))
        token = Token(
            token_id=token_id,
            name=draft.name,
            role=draft.role,
            team=draft.team,
            digest=token_digest(text),
            created_ms=now_ms,
            expires_ms=_checked(draft, now_ms),
        )
        reply = await self._writes.propose(CreateToken(now_ms=now_ms, token=token))
        if reply.code == "token_name_taken":
            message = "another token has this name"
            raise Conflict(
                f"{message.capitalize()}; revoke that one, or take another name.",
                errors=[FieldError(path="name", message=message)],
            )
        if reply.code == "tokens_limit":
            raise Conflict(f"The team has used its share of {TOKENS_MAX} tokens; revoke some first.")
        expect_ok(reply)
        return TokenCreated(token=token, text=text)

    async def page(self, *, team: str | None, limit: int, cursor: str | None, consistency: Consistency) -> TokenPage:
        return await page_of(
            self._reads,
            TOKENS,
            lambda snapshot, after: (token for token in snapshot.tokens(after) if team in (None, token.team)),
            lambda token: token.token_id,
            limit=limit,
            cursor=cursor,
            consistency=consistency,
        )

    async def revoke(self, token_id: str, *, team: str | None) -> None:
        reply = await self._writes.propose(RevokeToken(now_ms=self._clock.wall_ms(), token_id=token_id, team=team))
        if reply.code == "unknown_token":
            raise NotFound(f"There is no token {token_id}.")
        expect_ok(reply)

    async def audit(self, where: AuditFilter, *, limit: int, cursor: str | None, consistency: Consistency) -> AuditPage:
        return await audit_page(self._reads, where, limit=limit, cursor=cursor, consistency=consistency)

    async def caller_of(self, text: str) -> Caller:
        """By this node's own copy of the state, so that it costs no message; one that the copy does not know may have
        been made a moment ago through another node, so then a majority is asked."""
        now_ms = self._clock.wall_ms()
        if is_cluster_token(self._cluster_secret, text, now_ms / 1000):
            return Caller(caller_id=CLUSTER_KEY, name=CLUSTER_KEY, role="admin")
        shown = parse_token(text)
        token = None if shown is None else await self._known(shown.token_id)
        if token is None or not token_matches(text, token.digest):
            raise Unauthorized("The token is not known here: it is mistyped, or was revoked.")
        if token.expires_ms is not None and token.expires_ms <= now_ms:
            raise Unauthorized(f"The token {token.name} has expired.")
        return Caller(caller_id=token.token_id, name=token.name, role=token.role, team=token.team)

    async def _known(self, token_id: str) -> Token | None:
        with self._reads.open_at(0) as (snapshot, _):
            token = snapshot.token(token_id)
        if token is not None:
            return token
        with self._reads.open_at(await self._reads.stand_at()) as (snapshot, _):
            return snapshot.token(token_id)

    def fence_of(self, run_id: str, text: str) -> int | None:
        return verify_completion_token(self._cluster_secret, run_id, text)


def _checked(draft: TokenRequest, now_ms: int) -> int | None:
    """When it expires. Raises Invalid, naming all that is wrong."""
    errors = []
    expires_ms = None
    name = name_error(draft.name, TOKEN_NAME_LENGTH_MAX)
    if name is not None:
        errors.append(FieldError(path="name", message=name))
    team = None if draft.team is None else identifier_error(draft.team, TEAM_LENGTH_MAX)
    if team is not None:
        errors.append(FieldError(path="team", message=team))
    if draft.expires_at is not None:
        try:
            expires_ms = parse_run_at(draft.expires_at, "UTC", field="expires_at")
            if expires_ms <= now_ms:
                errors.append(FieldError(path="expires_at", message="is past; write a time to come, or null for never"))
            if expires_ms > TIME_MS_MAX:
                errors.append(FieldError(path="expires_at", message="is too far away; write null for never"))
        except InvalidSchedule as error:
            message = f"{error.reason}; write {error.remedy} instead"
            errors.append(FieldError(path="expires_at", message=message))
    if errors:
        raise Invalid(errors=errors)
    return expires_ms
