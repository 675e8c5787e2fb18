"""A real OpenID Connect provider. To try it by hand, run `python -m tests.support.sso.provider DIRECTORY`."""

import json
import signal
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest
from joserfc import jwk, jwt
from yarl import URL

from httpapi.sso.config import read_providers
from httpapi.sso.provider import Provider
from httpapi.sso.sign_on import SignOn
from node.base.clock import SystemClock
from tests.support.ports import free_port
from tests.support.programs import program, running, wait_until_listening

AUDIENCE = "https://horae.test"
SECRET = "s3cret+with/odd%41:characters="
PEOPLE = {"root": ["platform"], "alice": ["billing", "search-readers"], "bob": ["billing"], "mallory": []}
CONFIG = """[[providers]]
issuer = "%s"
client_id = "horae"
client_secret_file = "client-secret"
audience = "%s"
rules = [
  { match = { groups = "platform" }, team = "*", role = "admin" },
  { match = { groups = "billing" }, team = "billing", role = "editor" },
  { match = { groups = "search-readers" }, team = "search", role = "viewer" },
  { match = { sub = "ci" }, team = "billing", role = "editor" },
]
"""


def new_key() -> jwk.RSAKey:
    return jwk.RSAKey.generate_key(2048, auto_kid=True)


class RunningProvider:
    """The provider's process. `config` is a file for --sso-config."""

    def __init__(self, port: int, directory: Path) -> None:
        self.issuer, self.config, self.key = f"http://127.0.0.1:{port}", directory / "sso.toml", new_key()
        self.config.write_text(CONFIG % (self.issuer, AUDIENCE))
        (directory / "client-secret").write_text(f"{SECRET}\n")
        self.configure()

    def configure(self, *keys: jwk.RSAKey, down: bool = False, secret: str = SECRET) -> None:
        """Replace the provider's settings. It signs with the first key, and drops all connections while it is down."""
        private = [key.as_dict(private=True) for key in keys or [self.key]]
        settings = {"keys": private, "people": PEOPLE, "secret": secret, "down": down}
        self._post("/test/settings", json.dumps(settings))

    def requests(self) -> list[str]:
        """Return the paths that were requested since the last call."""
        return self._post("/test/requests", "")

    def ci_token(self, audience: str = AUDIENCE) -> str:
        """Return a JWT from the client credentials grant. It has the subject `ci` and no groups."""
        form = f"grant_type=client_credentials&client_id=ci&client_secret=ci&resource={audience}"
        return self._post("/token", form)["access_token"]

    def forge(self, key: Any = None, header: dict[str, Any] | None = None, **changes: Any) -> str:
        """Return a JWT like `ci_token` with the given changes. None removes a claim."""
        claims = {"iss": self.issuer, "aud": AUDIENCE, "sub": "ci", "exp": int(time.time()) + 600} | changes
        header = {"alg": "RS256", "kid": self.key.kid} | (header or {})
        return jwt.encode(header, {name: one for name, one in claims.items() if one is not None}, key or self.key)

    def sign_on(self, **changes: Any) -> SignOn:
        """Return a node's single sign-on for `config`, with some of the provider's settings replaced."""
        config = msgspec.structs.replace(read_providers(self.config)[0], **changes)
        return SignOn([Provider(config, SystemClock().wall_ms)])

    async def sign_in(self, url: str, name: str) -> URL:
        """Act as a person's browser at the provider, and return the callback URL without requesting it."""
        async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser:
            place = URL(url)
            while str(place.origin()) == self.issuer:
                chosen = {"name": name} if place.path.startswith("/interaction/") else {}
                async with browser.get(place, params=chosen, allow_redirects=False) as response:
                    assert "Location" in response.headers, await response.text()
                    place = place.join(URL(response.headers["Location"]))
        return place

    def _post(self, path: str, body: str) -> Any:
        with urllib.request.urlopen(self.issuer + path, body.encode(), timeout=30) as response:
            return json.load(response)


@contextmanager
def running_provider(directory: Path) -> Iterator[RunningProvider]:
    """Run the provider until the block ends, or skip the test."""
    script, port = Path(__file__).with_suffix(".mjs"), free_port()
    if not script.with_name("node_modules").exists():
        pytest.skip("oidc-provider is not installed (make test-tools)")
    with running(program("node"), str(script), str(port)) as process:
        wait_until_listening(process, port)
        yield RunningProvider(port, directory)


if __name__ == "__main__":
    (folder := Path(sys.argv[1])).mkdir(parents=True, exist_ok=True)
    with running_provider(folder) as started, suppress(KeyboardInterrupt):
        print(f"Start a node:  horae dev --data-dir {folder / 'data'} --sso-config {started.config}")
        print(f"People:        {PEOPLE}")
        form = f"-d grant_type=client_credentials -d resource={AUDIENCE}"
        print(f"A JWT for CI:  curl -u ci:ci {form} {started.issuer}/token", flush=True)
        signal.pause()
