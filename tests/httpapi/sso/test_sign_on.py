"""Sign-in, sessions and JWT bearer tokens, against npm's oidc-provider."""

import asyncio
import base64
import hmac
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from aiohttp import ClientResponse
from aiohttp.test_utils import TestClient
from joserfc import jwk
from yarl import URL

from httpapi.framework.proxy import ReverseProxy
from httpapi.middleware.authorization import Access
from httpapi.middleware.rate_limit import RateLimit
from httpapi.routes.login import LIMITS
from httpapi.sso import provider as provider_module
from httpapi.sso.sign_on import SIGN_ON, SignOn
from node.service.tokens import LOGIN_S
from tests.support.httpapi.backend import JOB, NOW_MS, Backend
from tests.support.httpapi.fixtures import send, serve
from tests.support.sso.provider import RunningProvider, new_key, running_provider

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("sso")]


@pytest.fixture(scope="module")
def process(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningProvider]:
    with running_provider(tmp_path_factory.mktemp("provider")) as started:
        yield started


@pytest.fixture
def provider(process: RunningProvider) -> RunningProvider:
    process.configure()
    return process


@asynccontextmanager
async def node(backend: Backend, sign_on: SignOn, **options: Any) -> AsyncIterator[TestClient]:
    await sign_on.providers[0].refresh()
    async with serve(backend, access=Access(requires_tokens=True), sign_on=sign_on, **options) as client:
        yield client


@pytest.fixture
async def api(backend: Backend, provider: RunningProvider) -> AsyncIterator[TestClient]:
    async with node(backend, provider.sign_on()) as client:
        provider.requests()
        yield client


async def visit_provider(
    api: TestClient, provider: RunningProvider, name: str = "alice", page: str = "", **tampered: str
) -> tuple[URL, dict[str, str]]:
    """Return the callback's path and query, and the browser's Cookie header."""
    started = await api.get("/v1/login/redirect", params={"next": page}, allow_redirects=False)
    api.session.cookie_jar.clear()
    back = await provider.sign_in(str(URL(started.headers["Location"]).update_query(tampered)), name)
    return URL("/v1/login/callback").with_query(back.query), {"Cookie": started.headers["Set-Cookie"].split(";")[0]}


async def sign_in(api: TestClient, provider: RunningProvider, *arguments: str, **tampered: str) -> ClientResponse:
    callback, cookie = await visit_provider(api, provider, *arguments, **tampered)
    return await api.get(callback, headers=cookie, allow_redirects=False)


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


def own_page(api: TestClient) -> dict[str, str]:
    return {"Origin": str(api.make_url("/").origin()), "Sec-Fetch-Site": "same-origin"}


async def status_with(api: TestClient, token: str) -> int:
    return (await api.get("/v1/whoami", headers=bearer(token))).status


async def health(api: TestClient, backend: Backend) -> tuple[str | None, float]:
    """Return the provider's problem in the findings, and its metric."""
    viewer = await backend.sign_in({"*": "viewer"})
    found = (await (await api.get("/v1/cluster/findings", headers=viewer)).json())["findings"]
    problem = api.app[SIGN_ON].providers[0].problem
    assert problem is None or any(one["code"] == "sso_unavailable" and problem in one["message"] for one in found)
    lines = (await (await api.get("/metrics", headers=viewer)).text()).splitlines()
    return problem, next(float(one.split()[1]) for one in lines if one.startswith("horae_sso_provider_up"))


# Sessions


async def test_groups_become_roles_and_the_audit_log_names_the_person(
    api: TestClient, backend: Backend, provider: RunningProvider
) -> None:
    assert (await sign_in(api, provider, "alice", "/ui/jobs?q=a%20b")).headers["Location"] == "/ui/jobs?q=a%20b"
    alice = await send(api, "GET", "/v1/whoami")
    assert alice["roles"] == {"billing": "editor", "search": "viewer"}
    await sign_in(api, provider)
    for team, status in (("billing", 201), ("search", 403), ("other", 403)):
        assert (await api.post("/v1/jobs", json=JOB | {"team": team}, headers=own_page(api))).status == status
    await send(api, "GET", "/v1/whoami")  # The denials are recorded after their responses.
    entries = [(one.verb, one.caller, one.caller_id) for one in (await backend.service.audit.list()).items]
    verbs = ("deny_request", "deny_request", "create_job", "sign_in", "sign_in")
    assert entries == [(verb, "sso:alice@example.com", alice["caller_id"]) for verb in verbs]


async def test_person_without_a_role_gets_no_session(api: TestClient, provider: RunningProvider, caplog) -> None:
    response = await sign_in(api, provider, "mallory")
    assert (response.status, list(response.cookies)) == (403, [])
    assert "denied GET /v1/login/callback" in caplog.text


async def test_session_ends_by_logout_revocation_and_expiry(
    api: TestClient, backend: Backend, provider: RunningProvider
) -> None:
    tokens = [(await sign_in(api, provider)).cookies["horae-session"].value for _ in range(3)]
    response = await api.post("/v1/logout", headers=own_page(api))
    assert (response.status, response.cookies["horae-session"]["max-age"]) == (204, "0")
    for team, status in (("billing", 404), (None, 204)):
        headers = await backend.auth("admin", team)
        assert (await api.delete(f"/v1/tokens/{tokens[1].split('_')[1]}", headers=headers)).status == status
    assert [await status_with(api, token) for token in tokens] == [200, 401, 401]
    backend.clock.now_ms = NOW_MS + LOGIN_S * 1000
    assert await status_with(api, tokens[0]) == 401


@pytest.mark.parametrize(("prefix", "name"), [("", "__Host-horae-session"), ("/cron", "__Secure-horae-session")])
async def test_another_node_behind_the_proxy_finishes_the_sign_in_with_a_secure_cookie(
    backend: Backend, provider: RunningProvider, prefix: str, name: str
) -> None:
    proxy = ReverseProxy(public_url=f"https://horae.test{prefix}")
    async with (
        node(backend, provider.sign_on(), proxy=proxy) as first,
        node(backend.add_peer(), provider.sign_on(), proxy=proxy) as second,
    ):
        callback, pending = await visit_provider(first, provider)
        response = await second.get(callback, headers=pending, allow_redirects=False)
        cookie = response.cookies[name]
        assert [cookie[key] for key in ("secure", "httponly", "samesite")] == [True, True, "Strict"]
        assert (cookie["path"], response.headers["Location"]) == (prefix or "/", f"{prefix}/ui")
        for sent, status in ((name, 200), ("horae-session", 401)):
            assert (await first.get("/v1/whoami", headers={"Cookie": f"{sent}={cookie.value}"})).status == status


async def test_other_sites_cannot_use_the_session_cookie(api: TestClient, provider: RunningProvider) -> None:
    await sign_in(api, provider, "root")
    origins = [{"Origin": origin} for origin in ("https://evil.test", "http://127.0.0.1:1", "null")]
    for headers in ({}, *origins, own_page(api) | {"Sec-Fetch-Site": "same-site"}):
        for path in ("/v1/cluster:pause", "/v1/logout"):
            assert (await api.post(path, headers=headers)).status == 403, (path, headers)
    assert (await api.get("/v1/cluster/snapshot", headers={"Sec-Fetch-Site": "cross-site"})).status == 403
    assert (await api.post("/v1/logout", headers=own_page(api))).status == 204


async def test_callback_works_once_and_only_in_the_browser_that_began(
    api: TestClient, provider: RunningProvider
) -> None:
    (callback, cookie), (victims, victim_cookie) = [await visit_provider(api, provider) for _ in range(2)]
    for url, headers, status in (
        (callback, {}, 401),
        (callback.update_query(state=""), {}, 401),
        (callback.update_query(state="other"), cookie, 401),
        (victims.update_query(code=callback.query["code"]), victim_cookie, 401),  # PKCE rejects an injected code.
        (victims, victim_cookie, 302),
        (victims, victim_cookie, 401),
    ):
        assert (await api.get(url, headers=headers, allow_redirects=False)).status == status, (url, headers)
    assert (await sign_in(api, provider, nonce="other")).status == 401


async def test_sign_in_returns_only_to_the_dashboard(api: TestClient, provider: RunningProvider) -> None:
    for page in (
        "https://evil.test/ui",
        "//evil.test",
        "/\\evil.test",
        "/ui/..//evil.test",
        "/ui?\r\nA: b",
        "/v1/jobs",
    ):
        assert (await sign_in(api, provider, "alice", page)).headers["Location"] == "/ui"


async def test_callback_does_not_reflect_markup(api: TestClient) -> None:
    for query in ({"state": "horae-cli", "code": "<b>"}, {"error": "<b>", "error_description": "<b>"}):
        assert "<b>" not in await (await api.get("/v1/login/callback", params=query)).text()


@pytest.mark.parametrize(("limit", "redeemed"), [("address", 2), ("node", 2), ("person", 3)])
async def test_flood_of_sign_ins_stops_before_the_provider_and_the_log(
    api: TestClient, backend: Backend, provider: RunningProvider, limit: str, redeemed: int
) -> None:
    setattr(api.app[LIMITS], limit, RateLimit(1, lambda: 0.0, burst=2))
    assert [(await sign_in(api, provider)).status for _ in range(3)] == [302, 302, 429]
    assert provider.requests().count("/token") == redeemed
    assert len((await backend.service.audit.list()).items) == 2


# Bearer tokens


async def test_jwt_without_groups_gets_the_role_of_its_subject(
    api: TestClient, backend: Backend, provider: RunningProvider
) -> None:
    job = {name: value for name, value in JOB.items() if name != "team"}
    assert (await api.post("/v1/jobs", json=job, headers=bearer(provider.ci_token()))).status == 201
    assert [(one.caller, one.team) for one in (await backend.service.audit.list()).items] == [("jwt:ci", "billing")]
    assert await status_with(api, provider.forge(sub="ci2")) == 403


async def test_invalid_jwts_are_rejected(api: TestClient, provider: RunningProvider) -> None:
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    forge, now_s, stranger = provider.forge, int(time.time()), new_key()
    head, claims, signature = forge().split(".")
    symmetric = encoded(b'{"alg":"HS256"}') + f".{claims}"
    mac = hmac.digest(provider.key.as_pem(private=False), symmetric.encode(), "sha256")
    invalid = {
        "issuer": forge(iss=f"{provider.issuer}/"),
        "audience": provider.ci_token("https://other.test"),
        "longer audience": forge(aud="https://horae.test.evil"),
        "ID token": forge(aud="horae"),
        "expired": forge(exp=now_s - 1),
        "not yet valid": forge(nbf=now_s + 600),
        "unsigned": encoded(b'{"alg":"none"}') + f".{claims}.",
        "public key as secret": f"{symmetric}.{encoded(mac)}",
        "other key type": forge(jwk.ECKey.generate_key(), {"alg": "ES256"}),
        "other key": forge(stranger),
        "key at a URL": forge(stranger, {"kid": stranger.kid, "jku": f"{provider.issuer}/evil"}),
        "changed claims": f"{head}.{forge(groups=['platform']).split('.')[1]}.{signature}",
        "truncated": f"{head}.{claims}",
    }
    for value in (None, "", [], {"a": 1}):
        invalid |= {f"{name}={value}": forge(**{name: value}) for name in ("iss", "aud", "sub", "exp")}
    for junk in (b"[]", b"1", b'"alg"', b'{"alg":[]}', b'{"alg":"RS256","crit":1}', b"\xff", b"[" * 3000):
        invalid |= {f"head {junk[:30]}": f"{encoded(junk)}.{claims}.{signature}"}
        invalid |= {f"claims {junk[:30]}": f"{head}.{encoded(junk)}.{signature}"}
    assert {name: await status_with(api, text) for name, text in invalid.items()} == dict.fromkeys(invalid, 401)
    assert "/evil" not in provider.requests()
    assert await status_with(api, forge(aud=["other", "https://horae.test"], iat=now_s + 30)) == 200


async def test_jwts_need_an_audience_setting_and_get_only_their_issuers_rules(
    backend: Backend, provider: RunningProvider
) -> None:
    other = provider.sign_on(issuer="http://127.0.0.1:1").providers
    for changes, status in (({"audience": None}, 401), ({"rules": []}, 403)):
        async with node(backend, SignOn([*provider.sign_on(**changes).providers, *other])) as api:
            assert await status_with(api, provider.ci_token()) == status


async def test_key_rotation(api: TestClient, provider: RunningProvider) -> None:
    old, key = provider.ci_token(), new_key()
    provider.configure(key, provider.key)
    assert [await status_with(api, token) for token in (provider.ci_token(), old)] == [200, 200]
    provider.configure(key)
    await api.app[SIGN_ON].login.refresh()
    assert [await status_with(api, token) for token in (provider.ci_token(), old)] == [200, 401]
    assert (await sign_in(api, provider)).status == 302


async def test_unknown_key_ids_cause_one_fetch(
    api: TestClient, provider: RunningProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(provider_module, "REFRESH_GAP_S", 3600)
    tokens = [provider.forge(header={"kid": str(number)}) for number in range(20)]
    for _ in range(2):
        assert set(await asyncio.gather(*(status_with(api, token) for token in tokens))) == {401}
    assert provider.requests().count("/jwks") == 1


# Failures of the provider


async def test_only_new_sign_ins_fail_while_the_provider_is_down(
    api: TestClient, backend: Backend, provider: RunningProvider, caplog: pytest.LogCaptureFixture
) -> None:
    session = (await sign_in(api, provider)).cookies["horae-session"].value
    tokens = [session, provider.ci_token(), await backend.create_token()]
    provider.configure(down=True)
    await api.app[SIGN_ON].login.refresh()
    assert [await status_with(api, token) for token in tokens] == [200, 200, 200]
    assert (await api.post("/v1/login:start")).status == 502
    problem, is_up = await health(api, backend)
    assert provider.issuer in problem and not is_up
    assert caplog.text.count(problem) == 1
    provider.configure()
    await api.app[SIGN_ON].login.refresh()
    assert await health(api, backend) == (None, 1)


async def test_wrong_settings_are_reported_before_anyone_signs_in(backend: Backend, provider: RunningProvider) -> None:
    async with node(backend, provider.sign_on(issuer=f"{provider.issuer}/")) as api:
        assert "set issuer" in (await health(api, backend))[0]
    provider.configure(secret="rotated")
    async with node(backend, provider.sign_on()) as api:
        assert "client_secret_file" in (await health(api, backend))[0]
        assert await status_with(api, provider.ci_token()) == 200
        provider.configure()
        assert (await sign_in(api, provider)).status == 302
        assert await health(api, backend) == (None, 1)


async def test_client_secret_that_expires_later_is_reported(
    api: TestClient, backend: Backend, provider: RunningProvider
) -> None:
    provider.configure(secret="rotated")
    assert (await sign_in(api, provider)).status == 502
    assert "client_secret_file" in (await health(api, backend))[0]
