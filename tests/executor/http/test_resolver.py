"""Name servers that hang or fail."""

import asyncio
import socket
import threading
from typing import Any

import pytest

from executor.base import resolver
from executor.base.interface import OutcomeKind
from executor.http.connection import ConnectFailed
from executor.http.dialer import Dialer
from executor.http.egress import EgressRules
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


@pytest.mark.usefixtures("dialed")
@pytest.mark.parametrize("outage", ["fails", "hangs"])
async def test_last_address_is_used_while_dns_is_down(outage: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolver, "RESOLVE_CACHE_S", 0)
    answer, is_back = "", asyncio.Event()

    async def look_up(host: str, port: int) -> Any:
        if answer == "hangs":
            await is_back.wait()
        if answer in ("fails", "unknown"):
            raise socket.gaierror(socket.EAI_AGAIN if answer == "fails" else socket.EAI_NONAME, answer)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (answer, port))]

    async def connect(new_answer: str) -> str:
        nonlocal answer
        answer = new_answer
        monkeypatch.setattr(resolver, "REFRESH_WAIT_S", 0.01 if answer == "hangs" else 60)
        is_back.clear() if answer == "hangs" else is_back.set()
        try:
            with await dialer.connect("target.example", listener.getsockname()[1]) as connected:
                return str(connected.getpeername()[0])
        except ConnectFailed as error:
            return str(error)

    dialer = Dialer(EgressRules(), look_up)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert await connect("127.0.0.1") == await connect(outage) == "127.0.0.1"
        assert "link-local" in (denied := await connect("169.254.169.254"))
        assert await connect(outage) == denied
        assert "cannot resolve" in await connect("unknown")
        assert "cannot resolve" in await connect("fails")
