"""Fixtures that provide in-process nodes and an HTTP target."""

from tests.support.next_version import next_version
from tests.support.node.fixtures import idle, live
from tests.support.node.http_sink import sink
from tests.support.node.memory_cluster import size

__all__ = ["idle", "live", "next_version", "sink", "size"]
