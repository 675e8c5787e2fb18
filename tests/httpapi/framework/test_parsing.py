"""Reading an incomplete request body."""

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

from httpapi.framework.parsing import read_body
from node.interface.errors import Malformed


async def test_client_disconnect_is_a_malformed_request() -> None:
    async def pieces() -> AsyncIterator[bytes]:
        yield b'{"name"'
        raise ConnectionResetError(104, "Connection reset by peer")

    request: Any = SimpleNamespace(
        content_length=None,
        content=SimpleNamespace(is_eof=lambda: False, readany=pieces().__anext__, at_eof=lambda: False),
    )
    with pytest.raises(Malformed):
        await read_body(request)
