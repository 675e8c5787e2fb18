"""What all calls of the client are made with: their paths and headers, the JSON that comes back, lists page by page."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any
from urllib.parse import quote

import msgspec

from httpapi.client.errors import Unreachable
from httpapi.client.transport import Transport

Json = dict[str, Any]


class Calls:
    """Base of the parts of Client; each call may raise a ClientError."""

    _transport: Transport

    async def _json(self, method: str, path: str, **request: Any) -> Json:
        answer = await self._transport.send(method, path, **request)
        try:
            body = msgspec.json.decode(answer.body)
        except msgspec.DecodeError:
            body = None
        if not isinstance(body, dict):
            raise Unreachable([f"{self._transport.address}: what answers there is not Horae"], definite=method == "GET")
        return body


def path_of(kind: str, name: str, rest: str = "") -> str:
    """/v1/KIND/NAME and what follows; a name may have any characters."""
    return f"/v1/{kind}/{quote(name, safe='')}{rest}"


def query_of(**parameters: str | int | None) -> list[tuple[str, str]]:
    """Those that are not None."""
    return [(name, str(value)) for name, value in parameters.items() if value is not None]


def if_match(version: int | None) -> dict[str, str]:
    """The header for a change of what still has this version; None: whatever it has."""
    return {} if version is None else {"If-Match": f'"{version}"'}


async def items_of(page_at: Callable[[str | None], Awaitable[Json]]) -> AsyncIterator[Json]:
    """The items of a list, page after page. `page_at` asks for the one at a cursor; None: the first."""
    cursor: str | None = None
    while True:
        page = await page_at(cursor)
        for item in page["items"]:
            yield item
        cursor = page["next_cursor"]
        if cursor is None:
            return
