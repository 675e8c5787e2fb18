"""The self-contained API reference at /docs."""

from __future__ import annotations

import html.parser
import re

from aiohttp.test_utils import TestClient

from httpapi.openapi.docs_page import page_of


class Page(html.parser.HTMLParser):
    """A parser that collects a page's resources, links and IDs."""

    def __init__(self) -> None:
        super().__init__()
        self.sources: list[str] = []
        self.links: list[str] = []
        self.ids: list[str] = []
        self.tags: set[str] = set()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = dict(attrs)
        self.tags.add(tag)
        assert not any(name.startswith("on") or name == "style" for name in values), "inline script or style"
        if tag == "link":
            self.sources.append(values["href"] or "")
        if tag == "a":
            self.links.append(values["href"] or "")
        if values.get("id"):
            self.ids.append(values["id"] or "")


async def test_page_loads_only_its_stylesheet(api: TestClient) -> None:
    response = await api.get("/docs")
    text = await response.text()
    page = Page()
    page.feed(text)
    assert response.content_type == "text/html"
    assert page.sources == ["/docs/style.css"]
    assert page.tags.isdisjoint({"script", "style", "img", "iframe"})
    assert "default-src 'none'" in response.headers["Content-Security-Policy"]
    assert "width=device-width" in text
    style = await api.get("/docs/style.css")
    assert style.content_type == "text/css"
    assert "url(" not in await style.text()


async def test_page_lists_every_operation_and_has_no_broken_links(api: TestClient) -> None:
    text = await (await api.get("/docs")).text()
    page = Page()
    page.feed(text)
    document = await (await api.get("/openapi.json")).json()
    for path, operations in document["paths"].items():
        assert path in text
        assert all(operation["operationId"] in page.ids for operation in operations.values())
    assert {link[1:] for link in page.links if link.startswith("#")} <= set(page.ids)
    assert len(page.ids) == len(set(page.ids))


def test_document_text_is_escaped() -> None:
    document = {
        "info": {"title": "<script>", "version": "1", "description": "a & b"},
        "tags": [],
        "paths": {},
        "components": {"schemas": {}},
    }
    page = page_of(document, style="/s.css")
    assert "<script>" not in page
    assert re.search("a &amp; b", page)
