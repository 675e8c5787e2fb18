"""The dashboard: one page for all addresses under `/ui`, and the files that it asks for. No data goes through here: the
page asks the API, with the rights of whoever looks at it."""

from __future__ import annotations

import hashlib
from functools import cache
from importlib import resources

from aiohttp import web

UI_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
"""Only files of this node, nothing inline; and no text ever becomes markup, for the browser refuses it."""
PAGE_FILE = "index.html"
PAGE_PATHS = (
    "/ui",
    "/ui/",
    "/ui/jobs/{job_id}",
    "/ui/jobs/{job_id}/edit",
    "/ui/runs/{run_id}",
    "/ui/new",
    "/ui/upcoming",
    "/ui/cluster",
    "/ui/dead",
)
"""The addresses of pages, as ui/routes.js knows them: each answers the same page, so that links and reloads work."""
CONTENT_TYPES = {"css": "text/css", "html": "text/html", "js": "text/javascript", "svg": "image/svg+xml"}


class UiRoutes:
    """Open to everybody, tokens or not: there is nothing secret in it."""

    def table(self) -> list[web.RouteDef]:
        pages = [web.get(path, self.page) for path in PAGE_PATHS]
        return [web.get("/", self.root), *pages, web.get("/ui/assets/{name:[a-z_]+[.][a-z]+}", self.asset)]

    async def root(self, request: web.Request) -> web.Response:
        """A node prints its bare address, and that is what people open."""
        return web.Response(status=302, headers={"Location": "/ui"})

    async def page(self, request: web.Request) -> web.Response:
        return _answer(request, PAGE_FILE)

    async def asset(self, request: web.Request) -> web.Response:
        name = request.match_info["name"]
        if name == PAGE_FILE or name not in _files():
            raise web.HTTPNotFound
        return _answer(request, name)


def _answer(request: web.Request, name: str) -> web.Response:
    """The file, or 304 for a browser that has it. It asks each time: another build of a node has other files."""
    body, tag = _files()[name]
    headers = {"ETag": f'"{tag}"', "Cache-Control": "no-cache", "Referrer-Policy": "no-referrer"}
    headers["Content-Security-Policy"] = UI_POLICY
    if any(known.value == tag for known in request.if_none_match or ()):
        return web.Response(status=304, headers=headers)
    return web.Response(
        body=body, content_type=CONTENT_TYPES[name.rpartition(".")[2]], charset="utf-8", headers=headers
    )


@cache
def _files() -> dict[str, tuple[bytes, str]]:
    """All files of the dashboard with their tags, read once."""
    folder = resources.files("httpapi").joinpath("ui")
    found = {}
    for file in folder.iterdir():
        if file.name.rpartition(".")[2] in CONTENT_TYPES:
            body = file.read_bytes()
            found[file.name] = (body, hashlib.sha256(body).hexdigest()[:16])
    return found
