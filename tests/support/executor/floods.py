"""Responses that never end, by name: the initial bytes, and the bytes that repeat."""

import asyncio

from tests.support.executor.servers import RawHandler

CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
FLOODS = {
    "102": (b"", b"HTTP/1.1 102 Processing\r\n\r\n"),
    "103": (b"", b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"),
    "blank lines": (b"", b"\r\n"),
    "headers": (b"HTTP/1.1 200 OK\r\n", b"A: " + b"a" * 8000 + b"\r\n"),
    "header name": (b"HTTP/1.1 200 OK\r\n", b"a"),
    "responses": (b"", b"HTTP/1.1 204 No Content\r\n\r\n"),
    "upgrade": (b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n", b"a"),
    "trailers": (CHUNKED + b"0\r\n", b"A: b\r\n"),
    "trailer value": (CHUNKED + b"0\r\nA: ", b"b"),
    "chunk extension": (CHUNKED + b"1;", b"a"),
    "tiny chunks": (CHUNKED, b"1\r\na\r\n"),
}


def flood(name: str) -> RawHandler:
    first, repeated = FLOODS[name]
    block = repeated * (65536 // len(repeated))

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(first)
        while not writer.is_closing():
            writer.write(block)
            await writer.drain()
            await asyncio.sleep(0)

    return handle
