"""The client's calls that list jobs."""

from __future__ import annotations

from collections.abc import AsyncIterator

from httpapi.client.client_requests import Calls, Json, items_of, query_of
from node.interface import LIST_LIMIT_MAX


class ListingCalls(Calls):
    """A part of Client; each may raise a ClientError. `filters`: team, name, q, label, state, target, sort,
    consistency; those that are None count for nothing."""

    async def jobs(self, *, limit: int | None = None, cursor: str | None = None, **filters: str | None) -> Json:
        """One page: items and next_cursor."""
        return await self._json("GET", "/v1/jobs", query=query_of(limit=limit, cursor=cursor, **filters))

    def all_jobs(self, **filters: str | None) -> AsyncIterator[Json]:
        """Every job, page after page."""
        return items_of(lambda cursor: self.jobs(limit=LIST_LIMIT_MAX, cursor=cursor, **filters))
