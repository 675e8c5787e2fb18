"""The dashboard of an in-process node that requires tokens."""

import json
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from aiohttp import web
from selenium.webdriver import Chrome

from httpapi.middleware.authorization import Access
from tests.support.browser.network import Network
from tests.support.browser.screen import Screen
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.threaded import serve_in_thread


@dataclass(frozen=True)
class Guarded:
    """A browser and the node that it shows. `backend` is a Backend whose methods need no `await`."""

    screen: Screen
    backend: Any
    other_token: str
    network: Network

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Send an API request as another administrator, and return the JSON response."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {self.other_token}"}
        request = urllib.request.Request(self.screen.url + path, data, headers, method=method)
        with urllib.request.urlopen(request, timeout=30) as response:
            return json.loads(response.read() or "null")

    def sign_in(self, role: str = "admin", team: str | None = None) -> str:
        """Store a new token in the browser tab for the next page, and return it."""
        token = str(self.backend.create_token(role, team))
        self.screen.driver.get(f"{self.screen.url}/healthz")
        self.screen.driver.execute_script("sessionStorage.setItem('horae-token', arguments[0])", token)  # type: ignore[no-untyped-call]
        return token


@contextmanager
def guarded_dashboard(driver: Chrome) -> Iterator[Guarded]:
    """Serve a new node, and check afterwards that no script failed and no other origin was contacted."""
    network = Network()

    def create_app(backend: Backend) -> web.Application:
        app = backend.app(access=Access(requires_tokens=True))
        app.middlewares.insert(0, network.middleware)
        return app

    with serve_in_thread(create_app) as server:
        screen = Screen(driver, server.address)
        driver.get("about:blank")  # An earlier test's page may still be sending requests to its own node.
        screen.console_errors(), screen.requested_urls()
        try:
            with screen.emulate():
                yield Guarded(screen, server.backend, server.backend.create_token(name="colleague"), network)
            errors, urls = screen.console_errors(), screen.requested_urls()
        finally:
            network.release()
            driver.get("about:blank")
    assert errors == []
    foreign = [url for url in urls if url.startswith("http") and not url.startswith(f"{server.address}/")]
    assert not foreign, foreign
