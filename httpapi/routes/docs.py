"""API documentation routes: `/openapi.json` and `/docs`."""

from __future__ import annotations

from functools import cached_property
from typing import Any

import msgspec
from aiohttp import web

from httpapi.openapi.docs_page import STYLE, page_of
from httpapi.openapi.document import described_routes
from httpapi.openapi.document import document as build_document
from httpapi.web import scopes
from httpapi.web.proxy import PROXY
from httpapi.web.routing import Routes
from httpapi.wire.operations import HTML, Response

route = Routes(tag="docs")

PAGE_POLICY = "default-src 'none'; style-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
"""The page has no scripts and loads only its own style sheet."""
STYLE_PATH = "/docs/style.css"


class Docs:
    """An application's documentation, built on first use and cached."""

    def __init__(self, app: web.Application, version: str) -> None:
        self._app = app
        self._version = version

    @cached_property
    def _document(self) -> dict[str, Any]:
        servers = [{"url": self._app[PROXY].public_url or "/"}]
        return build_document(described_routes(self._app), version=self._version) | {"servers": servers}

    @cached_property
    def json(self) -> bytes:
        return msgspec.json.encode(self._document)

    @cached_property
    def html(self) -> str:
        return page_of(self._document, style=self._app[PROXY].prefix + STYLE_PATH)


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
    responses={200: Response("An HTML page without scripts.", media=(HTML,))},
)
async def page(request: web.Request) -> web.Response:
    """Get the API reference page."""
    headers = {"Content-Security-Policy": PAGE_POLICY}
    return web.Response(text=request.app[DOCS].html, content_type="text/html", headers=headers)


@route("GET", STYLE_PATH, role="public", scope=scopes.shared, ignore_query=True)
async def style() -> web.Response:
    return web.Response(text=STYLE, content_type="text/css")
