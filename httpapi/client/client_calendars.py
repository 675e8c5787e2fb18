"""The client's calls about calendars."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from httpapi.client.client_requests import Calls, Json, if_match, items_of, path_of, query_of
from node.interface import LIST_LIMIT_MAX


class CalendarCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def calendar(self, name: str) -> Json:
        return await self._json("GET", path_of("calendars", name))

    async def calendars(self, *, limit: int | None = None, cursor: str | None = None) -> Json:
        """One page, in order of name: items and next_cursor."""
        return await self._json("GET", "/v1/calendars", query=query_of(limit=limit, cursor=cursor))

    def all_calendars(self) -> AsyncIterator[Json]:
        """Every calendar, page after page."""
        return items_of(lambda cursor: self.calendars(limit=LIST_LIMIT_MAX, cursor=cursor))

    async def put_calendar(
        self, name: str, days: Sequence[str], *, tz: str | None = None, version: int | None = None
    ) -> Json:
        """Set the days of a calendar; with `version`, only if it still has that one (0: there is none yet)."""
        body = {"days": list(days), "tz": tz}
        return await self._json("PUT", path_of("calendars", name), headers=if_match(version), body=body)

    async def delete_calendar(self, name: str, *, version: int | None = None) -> None:
        await self._transport.send("DELETE", path_of("calendars", name), headers=if_match(version))
