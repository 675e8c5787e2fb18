"""Fixtures that serve the HTTP API in the test's process."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from horae.cli.support.api import connect
from horae_sdk import AsyncClient, Client
from tests.support.httpapi.fixtures import api, backend, client

__all__ = ["api", "backend", "client"]


@pytest.fixture(params=["blocking", "asyncio", "cli"])
async def client_of(request: pytest.FixtureRequest) -> AsyncIterator[Callable[..., Awaitable[Any]]]:
    """A factory of clients of each kind. A client is a function that takes a method's name and arguments."""
    async with AsyncExitStack() as stack:

        async def create(address: str, tls: ssl.SSLContext | None = None, **options: Any) -> Any:
            if request.param == "blocking":
                blocking = stack.enter_context(Client(address, tls=tls, retry_s=0, **options))
                return lambda method, *arguments: asyncio.to_thread(getattr(blocking, method), *arguments)
            client = await stack.enter_async_context(
                connect(address, None, tls, **options)
                if request.param == "cli"
                else AsyncClient(address, tls=tls, retry_s=0, **options)
            )
            return lambda method, *arguments: getattr(client, method)(*arguments)

        yield create
