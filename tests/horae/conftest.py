"""Fixtures that provide an in-process node."""

from tests.support.node.fixtures import idle, live

__all__ = ["idle", "live"]
