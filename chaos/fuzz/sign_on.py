"""The fuzzer's callers from single sign-on, and their identity provider in memory."""

from collections.abc import Callable
from functools import cache
from typing import Any
from urllib.parse import parse_qs

from joserfc import jwk, jwt

from httpapi.sso.config import ProviderConfig, Rule
from httpapi.sso.provider import Provider
from statemachine.model.records import Role

ISSUER, AUDIENCE = "https://sso.test", "horae"
CALLERS: dict[str, dict[str, Role]] = {
    "sso_mixed": {"default": "admin", "other": "viewer"},
    "jwt_ci": {"other": "editor"},
    "sso_reader": {"*": "viewer", "other": "admin"},
    "sso_apart": {"other": "operator", "third": "admin"},
    "jwt_mixed": {"default": "viewer", "third": "editor"},
}
"""Each caller's role by team. Those named `sso_` sign in, and the others send a JWT."""
_key = cache(jwk.ECKey.generate_key)


def signed(subject: str, now_ms: int, **claims: str) -> str:
    """Return a JWT that is valid for an hour."""
    times = {"iat": now_ms // 1000, "exp": now_ms // 1000 + 3600}
    return jwt.encode({"alg": "ES256"}, {"iss": ISSUER, "aud": AUDIENCE, "sub": subject, **times, **claims}, _key())


class MemoryProvider(Provider):
    """The real client, with the network replaced. An authorization code is the ID token that it stands for."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        rules = [
            Rule(match={"sub": sub}, team=team, role=role) for sub in CALLERS for team, role in CALLERS[sub].items()
        ]
        super().__init__(ProviderConfig(issuer=ISSUER, client_id=AUDIENCE, audience=AUDIENCE, rules=rules), wall_ms)

    async def request(self, method: str, url: str, **options: Any) -> tuple[int, dict[str, Any]]:
        if method == "POST":
            return 200, {"id_token": parse_qs(options["data"])["code"][0]}
        endpoints = dict.fromkeys(("issuer", "jwks_uri", "authorization_endpoint", "token_endpoint"), ISSUER)
        return 200, {**endpoints, "keys": [_key().as_dict(private=False)]}
