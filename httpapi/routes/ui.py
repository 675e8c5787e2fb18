"""Dashboard routes: one HTML page for every path under `/ui`, and its assets.

They are public because they contain no data. The page calls the API with the user's own token.
"""

from __future__ import annotations

import hashlib
from functools import cache
from pathlib import Path

from aiohttp import web

from httpapi.web import scopes
from httpapi.web.proxy import PROXY, public_path
from httpapi.web.routing import Routes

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
    "/ui/runs/{run_id}",
    "/ui/new",
    "/ui/upcoming",
    "/ui/cluster",
    "/ui/dead",
)
"""The paths in ui/routes.js. All serve the same page, so that links and reloads work."""
CONTENT_TYPES = {"css": "text/css", "html": "text/html", "js": "text/javascript", "svg": "image/svg+xml"}


@route("GET", "/", role="public", scope=scopes.shared, ignore_query=True)
async def root(request: web.Request) -> web.Response:
    """Redirect to the dashboard, because people open the bare address that a node prints."""
    return web.Response(status=302, headers={"Location": public_path(request, "/ui")})


async def page(request: web.Request) -> web.Response:
    return _file_response(request, PAGE_FILE)


for _path in PAGE_PATHS:
    route("GET", _path, role="public", scope=scopes.shared, ignore_query=True)(page)


@route("GET", "/ui/assets/{name:.+}", role="public", scope=scopes.shared, ignore_query=True)
async def asset(request: web.Request) -> web.Response:
    name = request.match_info["name"]
    if name == PAGE_FILE or name not in _files(request.app[PROXY].prefix):
        raise web.HTTPNotFound
    return _file_response(request, name)


def _file_response(request: web.Request, name: str) -> web.Response:
    """Return a file, or 304 if the browser has it. Browsers always revalidate, since an upgrade changes the files."""
    body, tag = _files(request.app[PROXY].prefix)[name]
    headers = {"ETag": f'"{tag}"', "Cache-Control": "no-cache", "Referrer-Policy": "no-referrer"}
    headers["Content-Security-Policy"] = UI_POLICY
    if any(known.value == tag for known in request.if_none_match or ()):
        return web.Response(status=304, headers=headers)
    return web.Response(
        body=body, content_type=CONTENT_TYPES[name.rpartition(".")[2]], charset="utf-8", headers=headers
    )


@cache
def _files(prefix: str) -> dict[str, tuple[bytes, str]]:
    """Return the content and ETag of every dashboard file, by path. `prefix` is added to the page's links."""
    found = {}
    for file in FOLDER.rglob("*"):
        if file.suffix[1:] in CONTENT_TYPES:
            name, body = file.relative_to(FOLDER).as_posix(), file.read_bytes()
            if name == PAGE_FILE:
                body = body.replace(b'="/', f'="{prefix}/'.encode())
            found[name] = (body, hashlib.sha256(body).hexdigest()[:16])
    return found
