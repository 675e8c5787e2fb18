"""Loopback ports for servers that bind them later, or again after a restart."""

import atexit

from node.launcher.ports import PortBlock


def free_port() -> int:
    """Reserve a port until this process exits."""
    block = PortBlock(1)
    atexit.register(block.release)
    return block.ports[0]
