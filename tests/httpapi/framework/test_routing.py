"""Route registration denies access by default."""

from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from httpapi.app import build_app
from httpapi.framework import scopes
from httpapi.framework.routing import Routes
from tests.support.httpapi.backend import Backend


@pytest.mark.parametrize(
    "access",
    [
        {"role": "viewer"},
        {"scope": scopes.shared},
        {"role": "viewer", "scope": None},
        {"role": "anyone", "scope": scopes.shared},
    ],
    ids=["no scope", "no role", "invalid scope", "invalid role"],
)
def test_route_without_a_role_and_scope_cannot_be_registered(access: dict[str, Any]) -> None:
    with pytest.raises(TypeError):
        Routes(tag="test")("GET", "/v1/test", **access)


async def test_route_added_directly_to_the_application_is_forbidden(backend: Backend) -> None:
    async def handler(request: web.Request) -> web.Response:
        return web.Response()

    app = build_app(backend.service)
    app.router.add_get("/v1/test", handler)
    async with TestClient(TestServer(app)) as api:
        assert (await api.get("/v1/test")).status == 403
