"""Which addresses a node calls for jobs."""

from __future__ import annotations

import socket

import pytest

from executor.base.interface import OutcomeKind
from executor.http.egress import AddressRefused, EgressRules, parse_networks
from executor.http.executor import HttpExecutor
from executor.http.webhook import WebhookSender
from tests.support.executor.servers import FakeResolver, Recorder, assignment, run, serving

SHUT = EgressRules(allow_loopback=False)
OWN = ["127.0.0.1", "127.9.9.9", "0.0.0.0", "::1", "::", "::ffff:127.0.0.1", "64:ff9b::127.0.0.1", "2002:7f00:1::1"]


@pytest.mark.parametrize("address", OWN)
def test_a_node_that_others_reach_does_not_let_jobs_call_its_own_machine(address: str) -> None:
    assert "--allow-egress" in (SHUT.refusal(address) or "")
    assert EgressRules().refusal(address) is None


def test_it_may_be_allowed() -> None:
    rules = EgressRules(allow_loopback=False, allow=parse_networks("127.0.0.0/8, ::1"))
    assert [rules.refusal(one) for one in ("127.0.0.1", "::1", "::ffff:127.0.0.1")] == [None, None, None]
    assert rules.refusal("0.0.0.0") is not None


def test_networks_are_denied_but_for_those_that_are_allowed() -> None:
    rules = EgressRules(deny=parse_networks("10.0.0.0/8,fd00::/8"), allow=parse_networks("10.1.0.0/16"))
    for address in ("10.2.0.1", "::ffff:10.2.0.1", "2002:0a02:0001::1", "fd00::1"):
        assert "--deny-egress" in (rules.refusal(address) or ""), address
    for address in ("10.1.0.1", "::ffff:10.1.0.1", "11.0.0.1", "fc00::1"):
        assert rules.refusal(address) is None, address


def test_an_allowed_address_within_another_allows_nothing() -> None:
    rules = EgressRules(deny=parse_networks("::/0"), allow=parse_networks("10.1.0.0/16"))
    assert rules.refusal("2002:0a01:0001::1") is not None


def test_no_list_lets_link_local_pass() -> None:
    everything = parse_networks("0.0.0.0/0,::/0")
    for address in ("169.254.169.254", "fe80::1%eth0", "100.100.100.200"):
        assert EgressRules(allow=everything).refusal(address) is not None
        assert EgressRules(allow_link_local=True).refusal(address) is None


@pytest.mark.parametrize("text", ["10.0.0.1/8", "example.com", "10.0.0.0/33"])
def test_what_is_no_network_is_named(text: str) -> None:
    with pytest.raises(ValueError, match="is no network such as"):
        parse_networks(f"10.0.0.0/8,{text}")


def test_no_socket_is_made_for_a_refused_address() -> None:
    with pytest.raises(AddressRefused, match="link-local"):
        EgressRules().guarded_socket((socket.AF_INET, socket.SOCK_STREAM, 0, "", ("169.254.169.254", 80)))
    with EgressRules().guarded_socket((socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 80))) as made:
        assert made.family == socket.AF_INET


async def test_a_name_and_a_redirect_that_lead_to_the_own_machine_lead_nowhere() -> None:
    recorder = Recorder()
    async with serving(recorder.record) as url:
        port = url.rpartition(":")[2]
        http = HttpExecutor(resolver=FakeResolver("127.0.0.1"), rules=SHUT)
        outcomes = [
            await run(http, assignment(f"http://{host}:{port}/")) for host in ("rebound.example", "127.0.0.1", "[::1]")
        ]
        await http.close()
        sender = WebhookSender(resolver=FakeResolver("127.0.0.1"), rules=SHUT)
        told = await sender.send(f"http://rebound.example:{port}/", b"{}", {})
        await sender.close()
    assert {outcome.kind for outcome in outcomes} == {OutcomeKind.FAILED}
    assert all("is this machine" in (outcome.detail or "") for outcome in outcomes)
    assert "is this machine" in (told or "")
    assert recorder.requests == []


@pytest.mark.parametrize(
    "address",
    ["0.0.0.0", "::", "::1", "::ffff:0.0.0.0", "::ffff:127.0.0.1", "64:ff9b::", "64:ff9b::7f00:1", "2002:7f00:1::"],
)
def test_denying_loopback_denies_its_aliases(address: str) -> None:
    assert EgressRules().refusal(address) is None
    assert EgressRules(deny=parse_networks("127.0.0.0/8")).refusal(address) is not None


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
