"""The description of the API: for programs (`/openapi.json`) and for people (`/docs`)."""

from __future__ import annotations

import msgspec
from aiohttp import web

from httpapi.openapi.docs_page import STYLE, page_of
from httpapi.openapi.document import described_routes, document
from httpapi.web.query import Query
from httpapi.wire.operations import HTML, Operation, Response, describes

PAGE_POLICY = "default-src 'none'; style-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
"""The page has no script, and asks for nothing but its own style sheet."""
STYLE_PATH = "/docs/style.css"


class DocsRoutes:
    """Both are made from the application's routes at the first request, and kept: routes do not change."""

    def __init__(self, *, version: str) -> None:
        self._version = version
        self._document: bytes | None = None
        self._page: str | None = None

    def table(self) -> list[web.RouteDef]:
        return [
            web.get("/openapi.json", self.document),
            web.get("/docs", self.page),
            web.get(STYLE_PATH, self.style),
        ]

    @describes(
        Operation(
            summary="This document",
            tag="docs",
            answers={200: Response(description="An OpenAPI 3.1 document.", content=dict)},
        )
    )
    async def document(self, request: web.Request) -> web.Response:
        Query(request).done()
        if self._document is None:
            made = document(described_routes(request.app), version=self._version)
            self._document = msgspec.json.encode(made)
        return web.Response(body=self._document, content_type="application/json")

    @describes(
        Operation(
            summary="This document, to be read",
            tag="docs",
            answers={200: Response(description="A page without scripts.", media=(HTML,))},
        )
    )
    async def page(self, request: web.Request) -> web.Response:
        if self._page is None:
            made = document(described_routes(request.app), version=self._version)
            self._page = page_of(made, style=STYLE_PATH)
        headers = {"Content-Security-Policy": PAGE_POLICY}
        return web.Response(text=self._page, content_type="text/html", headers=headers)

    async def style(self, request: web.Request) -> web.Response:
        return web.Response(text=STYLE, content_type="text/css")
