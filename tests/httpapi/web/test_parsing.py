"""Bodies that do not come whole. What they say is tried in test_refusals.py."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from httpapi.web.parsing import read_body
from node.interface import Malformed


async def test_a_sender_that_goes_is_no_fault_of_ours() -> None:
    async def pieces() -> AsyncIterator[bytes]:
        yield b'{"name"'
        raise ConnectionResetError(104, "Connection reset by peer")

    request: Any = SimpleNamespace(content_length=None, content=SimpleNamespace(iter_any=pieces, at_eof=lambda: False))
    with pytest.raises(Malformed):
        await read_body(request)
