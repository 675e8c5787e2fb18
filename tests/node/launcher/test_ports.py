"""Tests for port reservation."""

import socket

import pytest

import node.launcher.ports
from node.launcher.ports import BLOCK, PORT_FIRST, PORT_LAST, PortBlock


def test_ports_are_distinct_and_below_the_ephemeral_range() -> None:
    block = PortBlock(6)
    assert len(set(block.ports)) == 6
    assert all(PORT_FIRST <= port < PORT_LAST for port in block.ports)
    block.release()


def use_blocks(monkeypatch: pytest.MonkeyPatch, blocks: range) -> None:
    """Use blocks above the normal range. Tests may run in parallel, so each needs its own."""
    monkeypatch.setattr(node.launcher.ports, "PORT_FIRST", PORT_LAST + blocks.start * BLOCK)
    monkeypatch.setattr(node.launcher.ports, "PORT_LAST", PORT_LAST + blocks.stop * BLOCK)


def test_reserved_ports_are_exclusive_without_a_listener(monkeypatch: pytest.MonkeyPatch) -> None:
    use_blocks(monkeypatch, range(2))
    item, other = PortBlock(6), PortBlock(6)
    assert not set(item.ports) & set(other.ports)
    with pytest.raises(OSError, match="no block with 6 free ports"):
        PortBlock(6)
    item.release()
    again = PortBlock(6)
    assert again.ports == item.ports
    other.release()
    again.release()


def test_port_in_use_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    use_blocks(monkeypatch, range(2, 3))
    first = PortBlock(1)
    first.release()
    with socket.create_server(("127.0.0.1", first.ports[0])):
        second = PortBlock(1)
        assert second.ports != first.ports
        second.release()


def test_request_larger_than_a_block_is_rejected() -> None:
    with pytest.raises(ValueError, match="a block has 16"):
        PortBlock(BLOCK + 1)
