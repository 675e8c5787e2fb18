"""The part of the in-memory scheduler that knows who may call."""

from __future__ import annotations

from node.interface import (
    ANY_CHANGE,
    LIST_LIMIT_DEFAULT,
    AuditEntry,
    AuditFilter,
    AuditPage,
    Caller,
    Conflict,
    Consistency,
    FieldError,
    Invalid,
    NotFound,
    Read,
    Token,
    TokenCreated,
    TokenPage,
    TokenRequest,
    Unauthorized,
)
from tests.support.httpapi.twin_checks import cut, decode_cursor


def completion_token(run_id: str, fence_token: int) -> str:
    """What a target of the twin is handed."""
    return f"hrc_{fence_token}_{run_id}"


class TwinAccess:
    """Tokens whose secret is their name."""

    now_ms: int
    tokens_by_id: dict[str, Token]
    changes: list[AuditEntry]

    async def create_token(self, draft: TokenRequest) -> TokenCreated:
        self._check_alive()
        if not draft.name.strip():
            raise Invalid(errors=[FieldError(path="name", message="must not be empty")])
        if draft.name in [token.name for token in self.tokens_by_id.values()]:
            message = "another token has this name"
            raise Conflict(message, errors=[FieldError(path="name", message=message)])
        token_id = f"T{len(self.tokens_by_id) + 1:025d}"
        token = Token(
            token_id=token_id,
            name=draft.name,
            role=draft.role,
            team=draft.team,
            digest=draft.name.encode(),
            created_ms=self.now_ms,
        )
        self.tokens_by_id[token_id] = token
        return TokenCreated(token=token, text=f"hor_{token_id}_{draft.name}")

    async def tokens(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> TokenPage:
        self._check_alive()
        after = decode_cursor(cursor)
        ids = [one.token_id for one in self.tokens_by_id.values() if team in (None, one.team)]
        shown, more = cut([one for one in sorted(ids) if after is None or one > after], limit)
        items = [self.tokens_by_id[one] for one in shown]
        return TokenPage(items=items, next_cursor=more, read=self._read(consistency))

    async def revoke_token(self, token_id: str, *, team: str | None = None) -> None:
        self._check_alive()
        token = self.tokens_by_id.get(token_id)
        if token is None or team not in (None, token.team):
            raise NotFound(f"There is no token {token_id}.")
        del self.tokens_by_id[token_id]

    async def audit(
        self,
        *,
        where: AuditFilter = ANY_CHANGE,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> AuditPage:
        """What a test puts into `changes`, oldest first."""
        self._check_alive()
        after = decode_cursor(cursor)
        fitting = {f"{10**9 - one.number}": one for one in self.changes if where.fits(one)}
        shown, more = cut([one for one in sorted(fitting) if after is None or one > after], limit)
        return AuditPage(items=[fitting[one] for one in shown], next_cursor=more, read=self._read(consistency))

    async def requires_tokens(self) -> bool:
        return False

    async def caller_of(self, text: str) -> Caller:
        self._check_alive()
        found = [token for token in self.tokens_by_id.values() if text == f"hor_{token.token_id}_{token.name}"]
        if not found:
            raise Unauthorized("The token is not known here: it is mistyped, or was revoked.")
        return Caller(caller_id=found[0].token_id, name=found[0].name, role=found[0].role, team=found[0].team)

    def fence_of(self, run_id: str, text: str) -> int | None:
        fence = int(text.split("_")[1])
        return fence if text == completion_token(run_id, fence) else None

    def _check_alive(self) -> None:
        raise NotImplementedError

    def _read(self, consistency: Consistency) -> Read:
        raise NotImplementedError
