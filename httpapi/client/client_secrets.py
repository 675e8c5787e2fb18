"""The client's calls about secrets."""

from __future__ import annotations

from collections.abc import AsyncIterator

from httpapi.client.client_requests import Calls, Json, if_match, items_of, path_of, query_of
from node.interface import LIST_LIMIT_MAX


class SecretCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def put_secret(self, name: str, value: str, *, team: str | None = None, version: int | None = None) -> Json:
        """Set a secret of a team (None: the token's, or 'default'); with `version`, only if it still has that one (0:
        there is none yet). Answers all but the value."""
        body = {"value": value, "team": team}
        return await self._json("PUT", path_of("secrets", name), headers=if_match(version), body=body)

    async def secret(self, name: str, *, team: str | None = None) -> Json:
        """All but its value, which nobody is told."""
        return await self._json("GET", path_of("secrets", name), query=query_of(team=team))

    async def secrets(self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None) -> Json:
        """One page, in order of team and name: items and next_cursor."""
        return await self._json("GET", "/v1/secrets", query=query_of(team=team, limit=limit, cursor=cursor))

    def all_secrets(self, *, team: str | None = None) -> AsyncIterator[Json]:
        """Every secret, page after page."""
        return items_of(lambda cursor: self.secrets(team=team, limit=LIST_LIMIT_MAX, cursor=cursor))

    async def delete_secret(self, name: str, *, team: str | None = None, version: int | None = None) -> None:
        """Attempts that refer to it fail from then on."""
        await self._transport.send(
            "DELETE", path_of("secrets", name), query=query_of(team=team), headers=if_match(version)
        )
