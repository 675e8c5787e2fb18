"""Fixtures for in-process nodes and node processes."""

from tests.support.horae.cli import horae, served, server
from tests.support.horae.processes import dev, node
from tests.support.node.fixtures import idle, live

__all__ = ["dev", "horae", "idle", "live", "node", "served", "server"]
