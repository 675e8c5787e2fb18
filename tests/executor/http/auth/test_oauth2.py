"""OAuth2 client credentials: token requests, the token cache, and where tokens may go."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from executor.base.interface import Assignment, OutcomeKind
from executor.http.auth import oauth2
from executor.http.executor import HttpExecutor
from executor.registry import check_target
from tests.support.executor.authentication import CLIENT_ID, CLIENT_SECRET, OAuth2Server
from tests.support.executor.servers import FakeResolver, Recorder, assignment, run, run_as, self_signed, serving
from tests.support.executor.timeouts import HttpTimeouts


class Provider(OAuth2Server):
    url = ""

    def call(self, path: str = "/api", target: dict[str, Any] | None = None, **settings: Any) -> Assignment:
        client = {"token_url": f"{self.url}/token", "client_id": CLIENT_ID, "client_secret": CLIENT_SECRET}
        return assignment(self.url + path, oauth2=client | settings, **(target or {}))


@pytest.fixture
async def provider() -> AsyncIterator[Provider]:
    created = Provider()
    async with serving(created.handle) as created.url:
        yield created
        created.may_respond.set()


@pytest.mark.parametrize("client_auth", ["basic", "body"])
async def test_token_is_requested_and_sent(http: HttpExecutor, provider: Provider, client_auth: str) -> None:
    call = provider.call(client_auth=client_auth, scopes=("a", "b"), audience="api", params={"resource": "r"})
    assert (await run(http, call)).kind is OutcomeKind.SUCCEEDED
    form = {"grant_type": "client_credentials", "scope": "a b", "audience": "api", "resource": "r"}
    client = {"client_id": CLIENT_ID, "client_secret": CLIENT_SECRET} if client_auth == "body" else {}
    assert provider.token_requests == [form | client]


async def test_burst_shares_one_token_request(http: HttpExecutor, provider: Provider) -> None:
    outcomes = await asyncio.gather(*(run(http, provider.call(f"/{number}")) for number in range(30)))
    outcomes.append(await run(http, provider.call()))
    assert {outcome.kind for outcome in outcomes} == {OutcomeKind.SUCCEEDED}
    assert len(provider.token_requests) == 1


async def test_tokens_are_not_shared_between_teams_or_credentials(http: HttpExecutor, provider: Provider) -> None:
    await run_as("a", http, provider.call())
    await run_as("b", http, provider.call())
    await run_as("a", http, provider.call(scopes=("admin",)))
    assert len(set(provider.authorizations)) == 3
    outcome, _ = await run_as("a", http, provider.call(client_secret="a wrong guess"))
    assert outcome.detail == "cannot get an OAuth2 token from 127.0.0.1: HTTP 401 invalid_client: got Basic ***"
    assert len(provider.authorizations) == 3


@pytest.mark.parametrize(
    ("expires_in", "usable_s"), [(3600, 3540), ("3600", 3540), (60, 30), (None, 240), (1e9, 86340)]
)
async def test_token_is_renewed_before_it_expires(
    http: HttpExecutor, provider: Provider, expires_in: Any, usable_s: float
) -> None:
    provider.extra = {"expires_in": expires_in}
    before_s = asyncio.get_running_loop().time()
    await run(http, provider.call())
    [token] = http._tokens._tokens.values()
    assert before_s - 0.01 <= token.usable_until_s - usable_s <= asyncio.get_running_loop().time() + 0.01
    token.usable_until_s -= usable_s + 1
    await run(http, provider.call())
    assert len(provider.token_requests) == 2


async def test_rejected_token_is_replaced_by_the_next_attempt(http: HttpExecutor, provider: Provider) -> None:
    await run(http, provider.call())
    provider.valid.clear()
    assert [(await run(http, provider.call())).status for _ in range(3)] == [401, 200, 200]
    assert (len(provider.token_requests), len(provider.authorizations)) == (2, 4)


async def test_cache_is_bounded(http: HttpExecutor, provider: Provider, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(oauth2, "TOKENS_CACHED_MAX", 2)
    for audience in "abacab":
        await run(http, provider.call(audience=audience))
    assert "".join(form["audience"] for form in provider.token_requests) == "abcb"


async def test_cancelled_attempt_does_not_fail_the_others(http: HttpExecutor, provider: Provider) -> None:
    provider.may_respond.clear()
    first, second = (asyncio.create_task(run(http, provider.call())) for _ in range(2))
    await provider.asked.wait()
    first.cancel()
    await asyncio.wait([first])
    provider.may_respond.set()
    assert ((await second).kind, len(provider.token_requests)) == (OutcomeKind.SUCCEEDED, 1)


async def test_timeout_covers_the_token_request(http: HttpExecutor, provider: Provider, timeouts: HttpTimeouts) -> None:
    provider.may_respond.clear()
    attempt = asyncio.create_task(run(http, provider.call()))
    await provider.asked.wait()
    timeouts.expire()
    outcome = await attempt
    assert (outcome.kind, outcome.detail) == (OutcomeKind.TIMED_OUT, "no OAuth2 token within 30 s")
    await asyncio.sleep(0)
    assert (http._tokens._fetches, provider.authorizations) == ({}, [])


async def test_token_is_masked_in_the_log_and_the_detail(http: HttpExecutor, provider: Provider) -> None:
    outcome, log = await run_as("a", http, provider.call("/api?status=500"))
    assert (outcome.detail, log) == ("HTTP 500 Bearer ***", "got Bearer ***")


async def test_token_follows_redirects_only_within_the_origin(http: HttpExecutor, provider: Provider) -> None:
    follow = {"follow_redirects": True}
    assert (await run(http, provider.call("/api?to=/moved", follow))).status == 200
    other = OAuth2Server()
    async with serving(other.handle) as url:
        outcome = await run(http, provider.call(f"/api?to={url}/api", follow))
    assert (outcome.kind, other.authorizations) == (OutcomeKind.FAILED, [])
    assert str(outcome.detail).endswith(f"Authorization: {url}/api")
    await run(http, provider.call())
    assert len(provider.token_requests) == 1, "another host must not invalidate the token"


async def test_token_request_does_not_follow_redirects(http: HttpExecutor, provider: Provider) -> None:
    async def redirect(request: web.Request) -> web.StreamResponse:
        return web.Response(status=307, headers={"Location": f"{provider.url}/token"})

    async with serving(redirect) as url:
        outcome = await run(http, provider.call(target={"follow_redirects": True}, token_url=url))
    assert "HTTP 307; redirects are not followed" in str(outcome.detail)
    assert provider.token_requests == []


@pytest.mark.parametrize(
    "extra",
    [{"access_token": "a\r\nX: y"}, {"access_token": None}, {"token_type": "mac"}, {"padding": "x" * 70_000}],
    ids=["injection", "missing", "other type", "too long"],
)
async def test_invalid_token_response_fails(http: HttpExecutor, provider: Provider, extra: dict[str, Any]) -> None:
    provider.extra = extra
    outcome = await run(http, provider.call())
    assert str(outcome.detail).startswith("cannot get an OAuth2 token from 127.0.0.1: the response")
    assert provider.authorizations == []


@pytest.mark.usefixtures("dialed")
async def test_token_url_is_under_the_egress_rules(provider: Provider) -> None:
    http = HttpExecutor(resolver=FakeResolver("169.254.169.254"))
    outcome = await run(http, provider.call(token_url="http://login.example/token"))
    await http.close()
    assert "169.254.169.254 is link-local" in str(outcome.detail)


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # asyncio's transport for the rejected handshake
async def test_verify_tls_does_not_apply_to_another_token_host(http: HttpExecutor, provider: Provider) -> None:
    async with serving(Recorder().record, self_signed()) as url:
        call = provider.call(target={"verify_tls": False}, token_url=url.replace("127.0.0.1", "localhost"))
        assert "is not trusted" in str((await run(http, call)).detail)


CLIENT = {"token_url": "https://login.example/token", "client_id": "a", "client_secret": "${secret:a}"}


@pytest.mark.parametrize(
    ("settings", "target", "path"),
    [
        ({"client_secret": "literal"}, {}, "oauth2.client_secret"),
        ({"client_secret": "literal${secret:a}"}, {}, "oauth2.client_secret"),
        ({"client_secret": "${secrets:a}"}, {}, "oauth2.client_secret"),
        ({"token_url": "http://169.254.169.254/token"}, {}, "oauth2.token_url"),
        ({"token_url": "https://a:b@login.example/token"}, {}, "oauth2.token_url"),
        ({"token_url": "https://login.example/${secret:a}"}, {}, "oauth2.token_url"),
        ({"scopes": ["a", "b c"]}, {}, "oauth2.scopes[1]"),
        ({"params": {"client_secret": "a"}}, {}, "oauth2.params.client_secret"),
        ({}, {"headers": {"authorization": "a"}}, "oauth2"),
        ({}, {"url": "https://a:b@a.example"}, "oauth2"),
        ({}, {"aws": {"region": "eu-west-1"}}, "oauth2"),
    ],
)
def test_invalid_settings_name_the_field(settings: dict[str, Any], target: dict[str, Any], path: str) -> None:
    valid = {"type": "http", "url": "https://a.example", "oauth2": CLIENT}
    assert check_target(valid) == []
    assert [found for found, _ in check_target(valid | {"oauth2": CLIENT | settings} | target)] == [f"target.{path}"]
