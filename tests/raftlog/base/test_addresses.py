"""Peer address parsing and background name resolution."""

import selectors
import socket
from collections.abc import Iterator

import pytest

from raftlog.base.addresses import Address, Lookup, Resolver, Target, numeric_target, parse_address


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1:7101", Address("127.0.0.1", 7101)),
        ("node-1.example:1", Address("node-1.example", 1)),
        ("[::1]:7101", Address("::1", 7101)),
    ],
)
def test_address_round_trips_through_text(text: str, address: Address) -> None:
    assert parse_address(text) == address
    assert str(address) == text


@pytest.mark.parametrize("text", ["", "host", "host:", ":7101", "host:x", "host:65536", "host:-1", "host:1 "])
def test_invalid_address_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="host:port"):
        parse_address(text)


def test_ip_address_needs_no_resolution() -> None:
    assert numeric_target(Address("127.0.0.1", 1)) == Target(socket.AF_INET, ("127.0.0.1", 1))
    assert numeric_target(Address("::1", 1)) == Target(socket.AF_INET6, ("::1", 1))
    assert numeric_target(Address("localhost", 1)) is None


@pytest.fixture
def resolver() -> Iterator[Resolver]:
    resolver = Resolver()
    yield resolver
    resolver.close()


def resolve(resolver: Resolver, address: Address) -> Lookup:
    resolver.refresh(address, 0.0)
    with selectors.DefaultSelector() as selector:
        selector.register(resolver.wakeup, selectors.EVENT_READ)
        assert selector.select(timeout=10)
    resolver.collect()
    return resolver.lookup(address)


def test_resolver_wakes_the_loop_with_its_result(resolver: Resolver) -> None:
    resolved = resolve(resolver, Address("localhost", 7102))
    assert {target.address[0] for target in resolved.targets} <= {"127.0.0.1", "::1"}
    assert {target.address[1] for target in resolved.targets} == {7102}


@pytest.mark.parametrize("host", ["a" * 64 + ".invalid", "..", "\ud800"])
def test_unresolvable_name_reports_a_failure(resolver: Resolver, host: str) -> None:
    resolved = resolve(resolver, Address(host, 7102))
    assert resolved.targets == ()
    assert repr(host) in resolved.failure


def test_resolver_tolerates_a_result_after_close(resolver: Resolver) -> None:
    resolver.close()
    resolver._look_up(address := Address("127.0.0.1", 1))
    resolver.collect()
    assert resolver.lookup(address) == Lookup()
