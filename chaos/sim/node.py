"""A client's request as a node works on it, without the API between them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any

from node.interface.access import CALLER, Caller

CLIENT = Caller(caller_id="chaos", name="chaos", role="admin")
"""Who every client is: what it changes goes into the log with that, as from behind the API."""


async def answer_to(request: Awaitable[Any], answer: asyncio.Future[Any]) -> None:
    """In a task of its own: the caller is that of all that it does."""
    CALLER.set(CLIENT)
    try:
        value = await request
    except Exception as error:
        if not answer.done():
            answer.set_exception(error)
    else:
        if not answer.done():
            answer.set_result(value)
