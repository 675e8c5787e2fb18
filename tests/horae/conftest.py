"""Fixtures that provide an in-process node."""

from tests.support.horae.cli import horae, server
from tests.support.node.fixtures import idle, live

__all__ = ["horae", "idle", "live", "server"]
