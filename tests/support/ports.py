"""Loopback ports for servers that bind them later, or again after a restart."""

from node.launcher.ports import PortBlock

_reserved: list[PortBlock] = []


def free_port() -> int:
    """Reserve a port until this process exits."""
    _reserved.append(PortBlock(1))
    return _reserved[-1].ports[0]
