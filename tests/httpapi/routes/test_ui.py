"""Serving the dashboard and its assets. Its behaviour is tested in tests/browser."""

import html.parser
import re

import pytest
from aiohttp.test_utils import TestClient

from httpapi.middleware.authorization import Access
from httpapi.routes.ui import FOLDER, PAGE_PATHS
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import serve

OWN_FILES = [path for path in FOLDER.rglob("*") if path.is_file() and not path.is_relative_to(FOLDER / "vendor")]
MARKUP_SINKS = re.compile(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|DOMParser|\beval\(|new Function")
FOREIGN_URL = re.compile(r"""(?:https?:)?//[a-z0-9]""")
XML_NAMESPACES = ("http://www.w3.org/2000/svg",)


class Page(html.parser.HTMLParser):
    """A parser that collects the resources that a page loads."""

    def __init__(self) -> None:
        super().__init__()
        self.sources: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = dict(attrs)
        assert not any(name.startswith("on") or name == "style" for name in values), "inline script or style"
        assert tag != "style"
        if tag == "script":
            assert values["src"]
        if tag in ("script", "img", "link"):
            self.sources.append(values.get("src") or values.get("href") or "")


async def test_every_dashboard_path_serves_the_page(api: TestClient) -> None:
    page = Page()
    for path in (*PAGE_PATHS, "/docs"):
        response = await api.get(path.format(job_id="01JD", run_id="0193f2-01JD"))
        assert (response.status, response.content_type) == (200, "text/html"), path
        policy = response.headers["Content-Security-Policy"]
        assert "default-src 'none'" in policy
        assert "script-src 'self'" in policy
        assert "require-trusted-types-for 'script'" in policy
        assert "unsafe" not in policy
        page.feed(await response.text())
    for source in set(page.sources):
        assert (await api.get(source)).status == 200, source


async def test_server_paths_match_the_script_routes() -> None:
    patterns = re.findall(r"\[/\^(.*?)\$/, ", (FOLDER / "routes.js").read_text())
    known = [re.compile(pattern.replace("\\/", "/") + r"\Z") for pattern in patterns]
    examples = [path.format(job_id="01JD", run_id="0193f2-01JD") for path in PAGE_PATHS]
    assert [path for path in examples if not any(pattern.match(path) for pattern in known)] == []
    assert [pattern.pattern for pattern in known if not any(pattern.match(path) for path in examples)] == []


@pytest.mark.slow
async def test_every_script_import_exists_and_every_script_is_imported(api: TestClient) -> None:
    scripts, imported = {path for path in OWN_FILES if path.suffix == ".js"}, set(FOLDER.rglob("main.js"))
    for script in scripts:
        for name in re.findall(r'(?:from |import |import\()"(\.[\w./-]+\.js)"', script.read_text()):
            assert (script.parent / name).exists(), f"{script.name} imports {name}"
            imported.add((script.parent / name).resolve())
    assert scripts <= imported
    response = await api.get("/ui/assets/main.js")
    assert response.content_type == "text/javascript"


async def test_cached_asset_returns_304(api: TestClient) -> None:
    first = await api.get("/ui/assets/styles/theme.css")
    assert first.headers["Cache-Control"] == "no-cache"
    again = await api.get("/ui/assets/styles/theme.css", headers={"If-None-Match": first.headers["ETag"]})
    assert (again.status, await again.read()) == (304, b"")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("accepted", "encoding"), [("br, gzip", "gzip"), ("gzip;q=0.5", "gzip"), ("gzip;q=0, br", None), ("identity", None)]
)
async def test_assets_are_compressed_if_accepted(api: TestClient, accepted: str, encoding: str | None) -> None:
    name = "vendor/swagger-ui-dist/swagger-ui-bundle.js"
    response = await api.get(f"/ui/assets/{name}", headers={"Accept-Encoding": accepted})
    assert (response.headers.get("Content-Encoding"), response.headers["Vary"]) == (encoding, "Accept-Encoding")
    assert await response.read() == (FOLDER / name).read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize(
    "path", ["/ui/nothing", "/ui/assets/nothing.js", "/ui/assets/index.html", "/ui/assets/..%2fapp.py"]
)
async def test_unknown_page_or_asset_returns_404(api: TestClient, path: str) -> None:
    response = await api.get(path)
    assert (response.status, response.content_type) == (404, "application/problem+json")


async def test_a_browser_gets_the_dashboard_for_an_unknown_page(api: TestClient) -> None:
    response = await api.get("/ui/nothing", headers={"Accept": "text/html,*/*;q=0.8"})
    assert (response.status, response.content_type) == (404, "text/html")


@pytest.mark.slow
def test_scripts_use_no_html_injection_and_no_other_origin() -> None:
    for file in OWN_FILES:
        text = file.read_text()
        for harmless in XML_NAMESPACES:
            text = text.replace(harmless, "")
        assert not MARKUP_SINKS.search(text), file.name
        assert not FOREIGN_URL.search(text), file.name


async def test_root_redirects_to_the_dashboard_without_a_token(backend: Backend) -> None:
    async with serve(backend, access=Access(requires_tokens=True)) as api:
        response = await api.get("/")
        assert (response.status, response.url.path) == (200, "/ui")
