"""Servers for tests of the Python client."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web
from aiohttp.test_utils import TestServer
from aiohttp.typedefs import Handler

from tests.support.httpapi.backend import Backend


@asynccontextmanager
async def node_server(backend: Backend) -> AsyncIterator[str]:
    """Serve a backend and yield its address."""
    async with TestServer(backend.app()) as server:
        yield f"127.0.0.1:{server.port}"


@asynccontextmanager
async def foreign_server(handler: Handler) -> AsyncIterator[str]:
    """Serve every path with `handler`, as a proxy or an unrelated service would, and yield the address."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handler)
    async with TestServer(app) as server:
        yield f"127.0.0.1:{server.port}"
