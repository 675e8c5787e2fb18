"""HTTP attempts never connect to link-local or metadata addresses, by any name or spelling."""

import pytest

from executor.base.interface import OutcomeKind
from executor.http.egress import EgressRules
from executor.http.executor import HttpExecutor
from tests.support.executor.servers import FakeResolver, Recorder, assignment, run, serving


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


async def test_egress_check_uses_the_current_dns_result() -> None:
    resolver = FakeResolver("127.0.0.1")
    recorder = Recorder()
    async with serving(recorder.record) as url:
        port = url.rpartition(":")[2]
        for address, kind in (("127.0.0.1", OutcomeKind.SUCCEEDED), ("169.254.169.254", OutcomeKind.FAILED)):
            resolver.address = address
            http = HttpExecutor(resolver=resolver)
            assert (await run(http, assignment(f"http://rebound.example:{port}/"))).kind == kind
            await http.close()
    assert len(recorder.requests) == 1


async def test_a_node_may_allow_link_local() -> None:
    # The kernel rejects this address because it has no zone, so no packet is sent and the error is not Horae's.
    http = HttpExecutor(resolver=FakeResolver("fe80::1"), rules=EgressRules(allow_link_local=True))
    outcome = await run(http, assignment("http://neighbour.example/"))
    await http.close()
    assert outcome.kind == OutcomeKind.FAILED
    assert "link-local" not in (outcome.detail or "")
