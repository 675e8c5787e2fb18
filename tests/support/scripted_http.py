"""A server that responds to every request with the same bytes."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

OK = b'HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n{"a":1}'


@dataclass
class Server:
    address: str = ""
    requests: list[tuple[int, bytes]] = field(default_factory=list)
    """The client's port and the head of each request."""

    @property
    def connections(self) -> int:
        return len({port for port, _ in self.requests})


@asynccontextmanager
async def scripted(
    response: bytes, *, closes: bool = False, tls: ssl.SSLContext | None = None
) -> AsyncIterator[Server]:
    seen, writers = Server(), []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        with suppress(asyncio.IncompleteReadError, OSError):
            while not writer.is_closing():
                seen.requests.append((writer.get_extra_info("peername")[1], await reader.readuntil(b"\r\n\r\n")))
                writer.write(response)
                if closes:
                    writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls) as server:
        seen.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        try:
            yield seen
        finally:
            for writer in writers:
                writer.transport.abort()
            await asyncio.sleep(0)
