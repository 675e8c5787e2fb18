"""The client's calls about tokens."""

from __future__ import annotations

from collections.abc import AsyncIterator

from httpapi.client.client_requests import Calls, Json, items_of, path_of, query_of
from node.interface import LIST_LIMIT_MAX


class TokenCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def create_token(
        self, name: str, *, role: str, team: str | None = None, expires_at: str | None = None
    ) -> Json:
        """Let somebody in; answers the token, with its text as `token`: shown this once."""
        body = {"name": name, "role": role, "team": team, "expires_at": expires_at}
        return await self._json("POST", "/v1/tokens", body=body)

    async def tokens(self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None) -> Json:
        """One page, in order of their making: items and next_cursor."""
        return await self._json("GET", "/v1/tokens", query=query_of(team=team, limit=limit, cursor=cursor))

    def all_tokens(self, *, team: str | None = None) -> AsyncIterator[Json]:
        """Every token, page after page."""
        return items_of(lambda cursor: self.tokens(team=team, limit=LIST_LIMIT_MAX, cursor=cursor))

    async def revoke_token(self, token_id: str) -> None:
        """Let them in no more."""
        await self._transport.send("DELETE", path_of("tokens", token_id))
