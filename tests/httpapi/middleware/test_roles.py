"""Which role each call needs."""

from __future__ import annotations

from tests.support.httpapi.backend import Backend
from tests.support.httpapi.route_roles import ROUTE_ROLES


def test_every_call_is_in_the_table_and_nothing_else(backend: Backend) -> None:
    """A new call needs the greatest role until somebody has thought about it: this is where."""
    routes = {
        f"{route.method} {route.resource.canonical}"
        for route in backend.app().router.routes()
        if route.resource is not None and route.method != "HEAD"
    }
    assert routes == set(ROUTE_ROLES)


def test_what_changes_something_is_not_for_viewers() -> None:
    assert [
        call for call, need in ROUTE_ROLES.items() if not call.startswith("GET ") and need in ("viewer", "public")
    ] == []
