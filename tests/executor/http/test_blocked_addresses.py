"""HTTP attempts never connect to link-local or metadata addresses, by any name or spelling."""

import asyncio
import socket

import pytest

from executor.base import resolver
from executor.base.interface import OutcomeKind
from executor.http.egress import EgressRules, parse_networks
from executor.http.executor import HttpExecutor
from tests.support.executor.servers import FakeResolver, assignment, run
from tests.support.ports import free_port

pytestmark = pytest.mark.usefixtures("dialed")


@pytest.mark.parametrize("address", ["169.254.169.254", "fe80::1", "fd00:ec2::254", "::ffff:169.254.169.254"])
async def test_name_resolving_to_a_blocked_address_is_rejected(address: str) -> None:
    http = HttpExecutor(resolver=FakeResolver(address))
    outcome = await run(http, assignment("http://innocent.example/"))
    await http.close()
    assert outcome.kind == OutcomeKind.FAILED
    assert f"cannot connect to innocent.example:80: {address} is" in (outcome.detail or "")


@pytest.mark.parametrize("host", ["169.254.169.254", "[::ffff:a9fe:a9fe]", "0xA9FEA9FE", "0xA9.0xFE.0xA9.0xFE"])
async def test_blocked_address_is_rejected_in_every_spelling(http: HttpExecutor, host: str) -> None:
    outcome = await run(http, assignment(f"http://{host}/latest/meta-data"))
    assert outcome.kind == OutcomeKind.FAILED
    assert "link-local" in (outcome.detail or "")


@pytest.mark.parametrize("host", ["2852039166", "0251.0376.43518"])
async def test_spelling_that_the_client_rejects_is_not_called(http: HttpExecutor, host: str) -> None:
    outcome = await run(http, assignment(f"http://{host}/latest/meta-data"))
    assert (outcome.kind, outcome.detail) == (OutcomeKind.FAILED, "the target's url is not valid")


async def test_egress_check_uses_the_current_dns_result(monkeypatch: pytest.MonkeyPatch) -> None:
    """The name moves to a denied address after its first lookup. A server listens on both addresses."""
    monkeypatch.setattr(resolver, "RESOLVE_CACHE_S", 0)
    answers, reached, port = iter(["127.0.0.1"]), [], free_port()

    async def rebind(host: str, port: int) -> list[tuple]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (next(answers, "127.0.0.2"), port))]

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        reached.append(writer.get_extra_info("sockname")[0])
        await reader.readuntil(b"null")
        writer.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        writer.close()

    http = HttpExecutor(resolver=rebind, rules=EgressRules(deny=parse_networks("127.0.0.2")))
    async with await asyncio.start_server(respond, ["127.0.0.1", "127.0.0.2"], port):
        first, second = [await run(http, assignment(f"http://rebound.example:{port}/")) for _ in range(2)]
        await http.close()
    assert reached == ["127.0.0.1"]
    assert (first.kind, second.kind) == (OutcomeKind.SUCCEEDED, OutcomeKind.FAILED)
    assert "127.0.0.2 is blocked by --deny-egress" in str(second.detail)


async def test_a_node_may_allow_link_local(dialed: list[str]) -> None:
    http = HttpExecutor(resolver=FakeResolver("fe80::1"), rules=EgressRules(allow_link_local=True))
    await run(http, assignment("http://neighbour.example/"))
    await http.close()
    assert dialed == ["fe80::1"]
