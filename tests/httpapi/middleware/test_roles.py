"""The roles that routes require."""

from httpapi.framework.routing import endpoint_of
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.route_roles import ROUTE_ROLES


def test_role_table_lists_exactly_the_routes(backend: Backend) -> None:
    """A new route must be added to ROUTE_ROLES, so that the authorization tests cover it."""
    routes = {
        f"{route.method} {route.resource.canonical}": endpoint_of(route.handler).role
        for route in backend.app().router.routes()
        if route.resource is not None and route.method != "HEAD"
    }
    assert routes == ROUTE_ROLES


def test_viewers_cannot_write() -> None:
    assert [
        call for call, need in ROUTE_ROLES.items() if not call.startswith("GET ") and need in ("viewer", "public")
    ] == [
        *("POST /v1/jobs:validate", "POST /v1/jobs:preview"),  # They change nothing, like the next two.
        *("POST /v1/jobs:batchGet", "POST /v1/changes:validate"),
        *("POST /v1/login:start", "POST /v1/login:finish", "POST /v1/logout"),  # They change the caller's own session.
    ]
