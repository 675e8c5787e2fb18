"""Names that never resolve do not delay requests to other hosts."""

from __future__ import annotations

import asyncio
import socket
import threading
from typing import Any

import pytest

from executor.base.interface import OutcomeKind
from executor.http.executor import HttpExecutor
from tests.support.executor.servers import assignment, respond_ok, run, serving


async def test_hanging_lookups_do_not_block_other_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    released, getaddrinfo = threading.Event(), socket.getaddrinfo

    def look_up(host: str, *args: Any) -> Any:
        if host.endswith(".hangs.example"):
            released.wait()
            raise socket.gaierror(socket.EAI_AGAIN, "timed out")
        return getaddrinfo(host, *args)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    http = HttpExecutor()
    async with serving(respond_ok) as url:
        hanging = asyncio.gather(*(run(http, assignment(f"http://h{number}.hangs.example/")) for number in range(64)))
        try:
            outcome = await asyncio.create_task(run(http, assignment(url.replace("127.0.0.1", "localhost"))))
        finally:
            released.set()
            await hanging
            await http.close()
    assert outcome.kind is OutcomeKind.SUCCEEDED
