"""The ways in which particular providers differ from the one that test_sign_on.py runs."""

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from joserfc import jwk

from httpapi.formats.problem import Forbidden
from httpapi.sso.config import ProviderConfig, Rule
from httpapi.sso.provider import Provider
from httpapi.sso.sign_on import caller_of

RULES = [Rule(match={"groups": "billing"}, team="billing", role="editor")]


async def problem_with(token_status, token_error):
    """Check a provider that has its keys only as application/jwk-set+json, as Kubernetes does."""

    async def respond(request):
        issuer = str(request.url.origin())
        if request.path == "/token":
            return web.json_response({"error": token_error}, status=token_status)
        if request.path != "/keys":
            paths = {"jwks_uri": "keys", "authorization_endpoint": "login", "token_endpoint": "token"}
            return web.json_response({"issuer": issuer} | {name: f"{issuer}/{path}" for name, path in paths.items()})
        if "application/jwk-set+json" not in request.headers["Accept"]:
            return web.Response(status=406)
        keys = {"keys": [jwk.ECKey.generate_key().as_dict(private=False)]}
        return web.json_response(keys, content_type="application/jwk-set+json")

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", respond)
    async with TestServer(app) as server:
        provider = Provider(ProviderConfig(issuer=str(server.make_url("")), client_id="horae", rules=RULES), int)
        await provider.refresh()
        return provider.problem


async def test_auth0s_answers_tell_a_wrong_code_from_a_wrong_secret():
    assert await problem_with(403, "invalid_grant") is None
    assert "client_secret_file" in await problem_with(401, "access_denied")


@pytest.mark.parametrize(
    ("claims", "cause"),
    [
        ({"_claim_names": {"groups": "src1"}}, "left out their groups"),
        ({"hasgroups": True}, "left out their groups"),
        ({"_claim_names": {"groups": "src1"}, "groups": ["other"]}, "no rule"),
        ({"_claim_names": 3}, "no rule"),
    ],
)
def test_groups_that_entra_id_leaves_out_are_named_as_the_cause(claims, cause):
    with pytest.raises(Forbidden, match=cause):
        caller_of(ProviderConfig(issuer="https://login.test", rules=RULES), {"sub": "ada", "exp": 1} | claims)
