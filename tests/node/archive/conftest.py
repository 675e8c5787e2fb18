"""Fixtures for the archive tests, which need nodes that talk over HTTP."""

from tests.support.httpapi.fixtures import api, backend

__all__ = ["api", "backend"]
