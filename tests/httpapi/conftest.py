"""Fixtures that serve the HTTP API in the test's process."""

from tests.support.httpapi.fixtures import api, backend, client, empty_api, empty_node, pair

__all__ = ["api", "backend", "client", "empty_api", "empty_node", "pair"]
