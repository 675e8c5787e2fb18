"""A node's configurable egress rules."""

import socket

import pytest

from executor.base.interface import OutcomeKind
from executor.http.egress import AddressBlocked, EgressRules, parse_networks
from executor.http.executor import HttpExecutor
from executor.http.webhook import WebhookSender
from tests.support.executor.servers import FakeResolver, Recorder, assignment, run, serving

SHUT = EgressRules(allow_loopback=False)
OWN = ["127.0.0.1", "127.9.9.9", "0.0.0.0", "::1", "::", "::ffff:127.0.0.1", "64:ff9b::127.0.0.1", "2002:7f00:1::1"]


@pytest.mark.parametrize("address", OWN)
def test_loopback_is_blocked_when_disabled(address: str) -> None:
    assert "--allow-egress" in (SHUT.block_reason(address) or "")
    assert EgressRules().block_reason(address) is None


def test_allow_list_permits_loopback() -> None:
    rules = EgressRules(allow_loopback=False, allow=parse_networks("127.0.0.0/8, ::1"))
    assert [rules.block_reason(item) for item in ("127.0.0.1", "::1", "::ffff:127.0.0.1")] == [None, None, None]
    assert rules.block_reason("0.0.0.0") is not None


def test_allow_list_overrides_deny_list() -> None:
    rules = EgressRules(deny=parse_networks("10.0.0.0/8,fd00::/8"), allow=parse_networks("10.1.0.0/16"))
    for address in ("10.2.0.1", "::ffff:10.2.0.1", "2002:0a02:0001::1", "fd00::1"):
        assert "--deny-egress" in (rules.block_reason(address) or ""), address
    for address in ("10.1.0.1", "::ffff:10.1.0.1", "11.0.0.1", "fc00::1"):
        assert rules.block_reason(address) is None, address


def test_allow_list_ignores_embedded_addresses() -> None:
    rules = EgressRules(deny=parse_networks("::/0"), allow=parse_networks("10.1.0.0/16"))
    assert rules.block_reason("2002:0a01:0001::1") is not None


def test_allow_list_does_not_permit_link_local() -> None:
    everything = parse_networks("0.0.0.0/0,::/0")
    for address in ("169.254.169.254", "fe80::1%eth0", "100.100.100.200"):
        assert EgressRules(allow=everything).block_reason(address) is not None
        assert EgressRules(allow_link_local=True).block_reason(address) is None


@pytest.mark.parametrize("text", ["10.0.0.1/8", "example.com", "10.0.0.0/33"])
def test_invalid_network_is_named_in_the_error(text: str) -> None:
    with pytest.raises(ValueError, match="is not a network"):
        parse_networks(f"10.0.0.0/8,{text}")


def test_no_socket_is_created_for_a_blocked_address() -> None:
    with pytest.raises(AddressBlocked, match="link-local"):
        EgressRules().guarded_socket((socket.AF_INET, socket.SOCK_STREAM, 0, "", ("169.254.169.254", 80)))
    with EgressRules().guarded_socket((socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 80))) as created:
        assert created.family == socket.AF_INET


async def test_names_and_redirects_cannot_reach_blocked_loopback() -> None:
    recorder = Recorder()
    async with serving(recorder.record) as url:
        port = url.rpartition(":")[2]
        http = HttpExecutor(resolver=FakeResolver("127.0.0.1"), rules=SHUT)
        outcomes = [
            await run(http, assignment(f"http://{host}:{port}/")) for host in ("rebound.example", "127.0.0.1", "[::1]")
        ]
        await http.close()
        sender = WebhookSender(resolver=FakeResolver("127.0.0.1"), rules=SHUT)
        reported = await sender.send(f"http://rebound.example:{port}/", b"{}", {})
        await sender.close()
    assert {outcome.kind for outcome in outcomes} == {OutcomeKind.FAILED}
    assert all("--allow-egress" in (outcome.detail or "") for outcome in outcomes)
    assert "--allow-egress" in (reported or "")
    assert recorder.requests == []


@pytest.mark.parametrize(
    "address",
    ["0.0.0.0", "::", "::1", "::ffff:0.0.0.0", "::ffff:127.0.0.1", "64:ff9b::", "64:ff9b::7f00:1", "2002:7f00:1::"],
)
def test_denying_loopback_denies_its_aliases(address: str) -> None:
    assert EgressRules().block_reason(address) is None
    assert EgressRules(deny=parse_networks("127.0.0.0/8")).block_reason(address) is not None


@pytest.mark.parametrize("host", ["0.0.0.0", "0", "0x0", "2130706433", "127.1", "[::ffff:0:0]", "localhost"])
async def test_neither_targets_nor_webhooks_reach_denied_loopback(host: str) -> None:
    rules, recorder = EgressRules(deny=parse_networks("127.0.0.0/8")), Recorder()
    http, sender = HttpExecutor(rules=rules), WebhookSender(rules=rules)
    async with serving(recorder.record) as url:
        await run(http, assignment(url.replace("127.0.0.1", host)))
        await sender.send(url.replace("127.0.0.1", host), b"{}", {})
    await http.close()
    await sender.close()
    assert recorder.requests == []
