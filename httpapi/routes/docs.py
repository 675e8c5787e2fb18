"""API documentation routes: `/openapi.json` and `/docs`."""

from __future__ import annotations

from functools import cached_property

import msgspec
from aiohttp import web

from httpapi.openapi.document import described_routes
from httpapi.openapi.document import document as build_document
from httpapi.routes.ui import UI_POLICY, file_response
from httpapi.web import scopes
from httpapi.web.proxy import PROXY
from httpapi.web.routing import Routes
from httpapi.wire.operations import HTML, Response

route = Routes(tag="docs")

EXPLORER_FILE = "explorer/index.html"
EXPLORER_POLICY = UI_POLICY.replace("img-src 'self'", "img-src 'self' data:")
"""The dashboard's policy, plus the icons that are embedded in Swagger UI's style sheet."""


class Docs:
    """An application's OpenAPI document, built on first use and cached."""

    def __init__(self, app: web.Application, version: str) -> None:
        self._app = app
        self._version = version

    @cached_property
    def json(self) -> bytes:
        document = build_document(described_routes(self._app), version=self._version)
        return msgspec.json.encode(document | {"servers": [{"url": self._app[PROXY].public_url or "/"}]})


DOCS = web.AppKey("docs", Docs)


@route(
    "GET",
    "/openapi.json",
    role="public",
    scope=scopes.shared,
    responses={200: Response("An OpenAPI 3.1 document.", dict)},
)
async def document(request: web.Request) -> web.Response:
    """Get the OpenAPI document."""
    return web.Response(body=request.app[DOCS].json, content_type="application/json")


@route(
    "GET",
    "/docs",
    role="public",
    scope=scopes.shared,
    ignore_query=True,
    responses={200: Response("An HTML page.", media=(HTML,))},
)
async def page(request: web.Request) -> web.Response:
    """Get the API explorer."""
    return await file_response(request, EXPLORER_FILE, policy=EXPLORER_POLICY)
