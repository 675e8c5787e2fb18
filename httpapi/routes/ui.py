"""Routes for browsers: the dashboard under `/ui`, the API explorer at `/docs`, and `/openapi.json`.

They are public because they contain no data. The pages call the API with the user's own token.
"""

import asyncio
import gzip
import hashlib
import re
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

import msgspec
from aiohttp import web

from httpapi.formats.operations import HTML, Response
from httpapi.framework import scopes
from httpapi.framework.proxy import PROXY, public_path
from httpapi.framework.routing import Routes
from httpapi.openapi import described_routes
from httpapi.openapi import document as build_document

route = Routes(tag="ui")

UI_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
"""Allow only this node's files and no inline code. Trusted types make the browser reject strings used as HTML."""
FOLDER = Path(__file__).parents[1] / "ui"
PAGE_FILE = "index.html"
PAGE_PATHS = (
    "/ui",
    "/ui/",
    "/ui/jobs",
    "/ui/jobs/{job_id}",
    "/ui/jobs/{job_id}/edit",
    "/ui/runs",
    "/ui/runs/{run_id}",
    "/ui/new",
    "/ui/tasks",
    "/ui/upcoming",
    "/ui/cluster",
    "/ui/audit",
    "/ui/calendars",
    "/ui/groups",
    "/ui/secrets",
    "/ui/teams",
    "/ui/tokens",
    "/ui/dead",
)
"""The paths in ui/routes.js. All serve the same page, so that links and reloads work."""
CONTENT_TYPES = {
    "css": "text/css",
    "html": "text/html",
    "js": "text/javascript",
    "mjs": "text/javascript",
    "svg": "image/svg+xml",
}
ACCEPTS_GZIP = re.compile(r"\bgzip\b(?!\s*;\s*q=0(\.0*)?\s*(,|$))", re.IGNORECASE)

docs_route = Routes(tag="docs")

EXPLORER_FILE = "explorer/index.html"
EXPLORER_POLICY = UI_POLICY.replace("img-src 'self'", "img-src 'self' data:")
"""The dashboard's policy, plus the icons that are embedded in Swagger UI's style sheet."""


class File(NamedTuple):
    """A dashboard file, ready to serve."""

    body: bytes
    gzipped: bytes
    digest: str


_files_by_prefix: dict[str, dict[str, File]] = {}


@route("GET", "/", role="public", scope=scopes.shared, ignore_query=True)
async def root(request: web.Request) -> web.Response:
    """Redirect to the dashboard, because people open the bare address that a node prints."""
    return web.Response(status=302, headers={"Location": public_path(request, "/ui")})


async def dashboard(request: web.Request) -> web.Response:
    return await file_response(request, PAGE_FILE)


for _path in PAGE_PATHS:
    route("GET", _path, role="public", scope=scopes.shared, ignore_query=True)(dashboard)


@route("GET", "/ui/assets/{name:.+}", role="public", scope=scopes.shared, ignore_query=True)
async def asset(request: web.Request) -> web.Response:
    name = request.match_info["name"]
    if name.endswith(".html"):
        raise web.HTTPNotFound
    return await file_response(request, name)


@route("GET", "/ui/{path:.+}", role="public", scope=scopes.shared, ignore_query=True)
async def unknown_page(request: web.Request) -> web.Response:
    """Show a browser the dashboard's "Page not found". Other clients get the API's error."""
    if "text/html" not in request.headers.get("Accept", ""):
        raise web.HTTPNotFound
    response = await dashboard(request)
    if response.status == 200:
        response.set_status(404)
    return response


async def file_response(request: web.Request, name: str, *, policy: str = UI_POLICY) -> web.Response:
    """Return a file, or 304 if the browser has it. Browsers always revalidate, since an upgrade changes the files."""
    prefix = request.app[PROXY].prefix
    if prefix not in _files_by_prefix:  # Compressing the libraries would block the event loop for 0.1 s.
        _files_by_prefix[prefix] = await asyncio.to_thread(_read_files, prefix)
    file = _files_by_prefix[prefix].get(name)
    if file is None:
        raise web.HTTPNotFound
    headers = {"ETag": f'W/"{file.digest}"', "Cache-Control": "no-cache", "Vary": "Accept-Encoding"}
    headers |= {"Content-Security-Policy": policy, "Referrer-Policy": "no-referrer"}
    if any(known.value == file.digest for known in request.if_none_match or ()):
        return web.Response(status=304, headers=headers)
    body = file.body
    if ACCEPTS_GZIP.search(request.headers.get("Accept-Encoding", "")):
        body, headers["Content-Encoding"] = file.gzipped, "gzip"
    return web.Response(
        body=body, content_type=CONTENT_TYPES[name.rpartition(".")[2]], charset="utf-8", headers=headers
    )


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


@docs_route(
    "GET",
    "/openapi.json",
    role="public",
    scope=scopes.shared,
    responses={200: Response("An OpenAPI 3.1 document.", dict)},
)
async def document(request: web.Request) -> web.Response:
    """Get the OpenAPI document."""
    return web.Response(body=request.app[DOCS].json, content_type="application/json")


@docs_route(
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


def _read_files(prefix: str) -> dict[str, File]:
    """Return every dashboard file by path. `prefix` is added to the links in HTML pages."""
    found = {}
    for path in FOLDER.rglob("*"):
        if path.suffix[1:] in CONTENT_TYPES:
            body = path.read_bytes()
            if path.suffix == ".html":
                body = body.replace(b'="/', f'="{prefix}/'.encode())
            file = File(body, gzip.compress(body, compresslevel=6, mtime=0), hashlib.sha256(body).hexdigest()[:16])
            found[path.relative_to(FOLDER).as_posix()] = file
    return found
