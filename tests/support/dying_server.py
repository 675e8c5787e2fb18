"""A server that reads one request and shuts down without responding."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


@asynccontextmanager
async def dying_server() -> AsyncIterator[str]:
    """Start the server and yield its host:port."""

    async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while (await reader.readuntil(b"\r\n\r\n")).startswith(b"GET /healthz"):  # the SDK's probe
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        server.close()  # close the listener first, so that the client's retry cannot connect
        writer.close()

    server = await asyncio.start_server(take, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()[:2]
    yield f"{host}:{port}"
    server.close()
