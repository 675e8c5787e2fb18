"""The client's calls about who changed what."""

from __future__ import annotations

from collections.abc import AsyncIterator

from httpapi.client.client_requests import Calls, Json, items_of, query_of
from node.interface import LIST_LIMIT_MAX


class AuditCalls(Calls):
    """A part of Client; each may raise a ClientError. `since` and `until` are RFC 3339 times with an offset."""

    async def audit(
        self,
        *,
        team: str | None = None,
        caller: str | None = None,
        verb: str | None = None,
        about: str | None = None,
        since: str | None = None,
        until: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
    ) -> Json:
        """One page of changes, newest first: items and next_cursor. `caller` is an id, `about` an id or a name."""
        query = query_of(team=team, caller=caller, verb=verb, about=about, to=until, limit=limit, cursor=cursor)
        query += [("from", since)] if since is not None else []
        return await self._json("GET", "/v1/audit", query=query)

    def all_audit(self, **filters: str | None) -> AsyncIterator[Json]:
        """Every change that `audit` finds, page after page."""
        return items_of(lambda cursor: self.audit(limit=LIST_LIMIT_MAX, cursor=cursor, **filters))
