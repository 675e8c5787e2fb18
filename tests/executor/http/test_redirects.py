"""Redirects are followed only on request, by browser rules, and never carry credentials to another host."""

import asyncio
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web

from executor.base.interface import Outcome, OutcomeKind
from executor.http.executor import HttpExecutor
from executor.http.redirects import REDIRECTS_MAX, RedirectRejected, redirected
from executor.http.request import HttpCall, build_call
from executor.registry import answer_of
from tests.support.executor.servers import FakeResolver, Recorder, assignment, run, serving
from tests.support.executor.timeouts import HttpTimeouts

SECRET = "whsec_" + "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
SECRETS = {"Authorization": "Bearer s3cret", "Cookie": "a=s3cret", "X-Api-Key": "s3cret", "User-Agent": "mine"}


class Redirecting(Recorder):
    """A server that redirects /STATUS?to=URL and responds with 200 to everything else."""

    async def record(self, request: web.Request) -> web.StreamResponse:
        response = await super().record(request)
        if "to" not in request.query:
            return response
        return web.Response(status=int(request.path[1:]), headers={"Location": request.query["to"]}, text="moved")


@pytest.fixture
async def here() -> AsyncIterator[tuple[str, Redirecting]]:
    recorder = Redirecting()
    async with serving(recorder.record) as url:
        yield url, recorder


@pytest.fixture
async def elsewhere() -> AsyncIterator[tuple[str, Redirecting]]:
    recorder = Redirecting()
    async with serving(recorder.record) as url:
        yield url, recorder


Server = tuple[str, Redirecting]


async def follow(http: HttpExecutor, url: str, status: int, to: str, **fields: Any) -> Outcome:
    return await run(http, assignment(f"{url}/{status}?to={to}", **({"follow_redirects": True} | fields)))


async def test_a_rate_limit_after_a_redirect_uses_a_retry(http: HttpExecutor, here: Server) -> None:
    """The first request may have done the work, and waiting would repeat it for a day."""
    direct, after = await follow(http, here[0], 429, "/"), await follow(http, here[0], 303, "/429?to=/")
    assert direct.status == after.status == 429
    assert [answer_of({"type": "http"}, outcome) for outcome in (direct, after)] == ["rate_limit", None]


async def test_by_default_no_redirect_is_followed(http: HttpExecutor, here: Server) -> None:
    url, recorder = here
    outcome = await follow(http, url, 307, "/new", follow_redirects=False)
    assert (outcome.kind, outcome.status, len(recorder.requests)) == (OutcomeKind.FAILED, 307, 1)


@pytest.mark.parametrize(
    ("status", "method", "then"),
    [
        *((status, "POST", "GET") for status in (301, 302, 303)),
        *((status, "POST", "POST") for status in (307, 308)),
        *((status, "PUT", "PUT") for status in (301, 302, 307, 308)),
        (303, "PUT", "GET"),
        (303, "DELETE", "GET"),
        *((status, "HEAD", "HEAD") for status in (301, 302, 303, 307, 308)),
        *((status, "GET", "GET") for status in (301, 302, 303, 307, 308)),
    ],
)
async def test_method_changes_as_in_browsers(
    http: HttpExecutor, here: Server, status: int, method: str, then: str
) -> None:
    url, recorder = here
    own = {"Content-Type": "text/x", "Content-Language": "en", "X-Env": "prod"}
    outcome = await follow(http, url, status, "/new", method=method, args=b"[1]", headers=own)
    assert (outcome.kind, outcome.status) == (OutcomeKind.SUCCEEDED, 200)
    (_, sent), (request, body) = recorder.requests
    assert (request.method, request.path, sent) == (then, "/new", b"[1]")
    keeps_body = then == method and status != 303
    assert body == (b"[1]" if keeps_body else b"")
    assert request.headers.get("Content-Type") == ("text/x" if keeps_body else None)
    assert request.headers.get("Content-Language") == ("en" if keeps_body else None)
    assert request.headers["X-Env"] == "prod"


@pytest.mark.parametrize("status", [302, 307])
@pytest.mark.parametrize(
    ("fields", "dropped"),
    [
        ({"headers": SECRETS}, "Authorization, Cookie, X-Api-Key"),
        ({"headers": {"X-Shared": "s3cret"}, "signing_secret": SECRET}, "X-Shared, webhook-signature"),
    ],
)
async def test_a_redirect_that_would_drop_a_credential_fails(
    http: HttpExecutor, here: Server, elsewhere: Server, status: int, fields: dict[str, Any], dropped: str
) -> None:
    """The other origin would answer 200, as a login page does."""
    (url, _), (other, recorder) = here, elsewhere
    outcome = await follow(http, url, status, f"/{status}?to={other}/login?key=s3cret", **fields)
    assert (outcome.kind, outcome.status, outcome.is_status_foreign) == (OutcomeKind.FAILED, status, True)
    assert str(outcome.detail).endswith(f" {dropped}: {other}/login")
    assert (outcome.is_unsent, recorder.requests) == (False, [])


async def test_many_dropped_headers_leave_room_for_the_address(http: HttpExecutor, here: Server) -> None:
    headers = {f"X-Header-{number}": "a" for number in range(60)}
    outcome = await follow(http, here[0], 307, "http://127.0.0.1:9/login", headers=headers)
    assert "X-Header-0, " in str(outcome.detail) and str(outcome.detail).endswith("http://127.0.0.1:9/login")


async def test_a_request_without_credentials_follows_to_another_origin(
    http: HttpExecutor, here: Server, elsewhere: Server
) -> None:
    (url, _), (other, recorder) = here, elsewhere
    own = {"User-Agent": "s3cret", "Accept": "text/s3cret", "Content-Type": "text/x"}
    outcome = await follow(http, url, 307, f"{other}/new", headers=own, args=b"[1]")
    assert outcome.kind == OutcomeKind.SUCCEEDED
    [(request, body)] = recorder.requests
    shown = dict(request.headers)
    assert not [value for value in shown.values() if "s3cret" in value]
    assert (shown["User-Agent"], shown["Content-Type"], body) == ("Horae", "text/x", b"[1]")
    assert (shown["Horae-Run-Id"], shown["Idempotency-Key"]) == ("0193f2aa-01JD", "0193f2aa-01JD")


async def test_a_failure_after_a_redirect_names_the_address(
    http: HttpExecutor, here: Server, elsewhere: Server
) -> None:
    outcome = await follow(http, here[0], 302, f"{elsewhere[0]}/401?to=s3cret")
    assert (outcome.status, outcome.is_redirected) == (401, True)
    assert outcome.detail == f"HTTP 401 Unauthorized (after a redirect to {elsewhere[0]}/401)"


async def test_same_host_redirect_keeps_headers_and_is_signed_again(http: HttpExecutor, here: Server) -> None:
    url, recorder = here
    await follow(http, url, 303, "new", headers=SECRETS, signing_secret=SECRET, args=b"[1]")
    (first, _), (last, _) = recorder.requests
    assert last.headers["X-Api-Key"] == "s3cret"
    assert last.headers["webhook-id"] == first.headers["webhook-id"]
    assert last.headers["webhook-signature"] != first.headers["webhook-signature"], "the body has gone"


async def test_same_host_redirect_keeps_a_secret_body(http: HttpExecutor, here: Server) -> None:
    url, recorder = here
    outcome = await follow(http, url, 307, "/new", body="s3cret", body_is_secret=True)
    assert (outcome.kind, [body for _, body in recorder.requests]) == (OutcomeKind.SUCCEEDED, [b"s3cret"] * 2)


async def test_url_password_is_not_sent_to_another_host(http: HttpExecutor, here: Server, elsewhere: Server) -> None:
    (url, at_home), (other, abroad) = here, elsewhere
    with_user = url.replace("http://", "http://me:s3cret@")
    await follow(http, with_user, 307, "/same")
    await follow(http, with_user, 307, f"{other}/new")
    assert [request.headers.get("Authorization") for request, _ in at_home.requests] == ["Basic bWU6czNjcmV0"] * 3
    assert abroad.requests == []


async def test_credentials_in_location_are_ignored(http: HttpExecutor, here: Server, elsewhere: Server) -> None:
    (url, _), (other, recorder) = here, elsewhere
    await follow(http, url, 307, other.replace("http://", "http://them:theirs@") + "/new")
    [(request, _)] = recorder.requests
    assert "Authorization" not in request.headers


async def test_redirect_loop_fails(http: HttpExecutor, here: Server) -> None:
    url, recorder = here
    outcome = await follow(http, url, 307, f"{url}/307?to=/307?to=/")
    assert outcome.kind == OutcomeKind.SUCCEEDED
    recorder.requests.clear()

    async def again(request: web.Request) -> web.StreamResponse:
        recorder.requests.append((request, b""))
        return web.Response(status=302, headers={"Location": "/again"})

    async with serving(again) as looping:
        outcome = await run(http, assignment(looping, follow_redirects=True))
    assert (outcome.kind, outcome.status) == (OutcomeKind.FAILED, 302)
    assert outcome.detail == f"redirected more than {REDIRECTS_MAX} times"
    assert len(recorder.requests) == 1 + REDIRECTS_MAX


async def test_timeout_covers_all_redirects(http: HttpExecutor, timeouts: HttpTimeouts) -> None:
    async def hang(request: web.Request) -> web.StreamResponse:
        if request.path == "/":
            return web.Response(status=307, headers={"Location": "/hang"})
        timeouts.start()
        await closed.wait()
        return web.Response()

    closed = asyncio.Event()
    async with serving(hang) as url:
        outcome = await run(http, assignment(url, follow_redirects=True, timeout_s=0.2))
        closed.set()
    assert (outcome.kind, outcome.detail) == (OutcomeKind.TIMED_OUT, "the response was not complete within 0.2 s")


async def test_redirect_listed_in_success_codes_is_not_followed(http: HttpExecutor, here: Server) -> None:
    url, recorder = here
    outcome = await follow(http, url, 303, "/new", success_codes="2xx,303")
    assert (outcome.kind, outcome.status, len(recorder.requests)) == (OutcomeKind.SUCCEEDED, 303, 1)


async def test_final_response_determines_the_outcome(http: HttpExecutor, here: Server) -> None:
    async def busy(request: web.Request) -> web.StreamResponse:
        if request.path == "/":
            return web.Response(status=307, headers={"Location": "/busy", "Retry-After": "99"}, text="moved")
        return web.Response(status=503, headers={"Retry-After": "7"})

    async with serving(busy) as url:
        outcome = await run(http, assignment(url, follow_redirects=True))
    assert (outcome.kind, outcome.status, outcome.retry_after_s) == (OutcomeKind.FAILED, 503, 7.0)


@pytest.mark.usefixtures("dialed")
@pytest.mark.parametrize(
    ("location", "expected_text"),
    [
        ("http://169.254.169.254/latest", "link-local"),
        ("http://0xa9.0xfe.1/", "link-local"),
        ("http://[::ffff:169.254.1.1]/", "link-local"),
        ("http://100.100.100.200/", "metadata"),
        ("ftp://127.0.0.1/", "must start with http"),
        ("file:///etc/passwd", "invalid address"),
        ("http://a:99999/", "invalid address"),
    ],
)
async def test_every_redirect_location_is_validated(
    http: HttpExecutor, here: Server, location: str, expected_text: str
) -> None:
    outcome = await follow(http, here[0], 307, location)
    assert outcome.kind == OutcomeKind.FAILED
    assert expected_text in (outcome.detail or "")


@pytest.mark.usefixtures("dialed")
async def test_redirect_to_a_name_with_a_blocked_address_is_rejected(here: Server) -> None:
    """The first request goes to an address, and the second to a name that resolves to the metadata service."""
    http = HttpExecutor(resolver=FakeResolver("169.254.169.254"))
    port = here[0].rpartition(":")[2]
    outcome = await follow(http, f"http://127.0.0.1:{port}", 307, "http://metadata.example/")
    await http.close()
    assert outcome.kind == OutcomeKind.FAILED
    assert "link-local" in (outcome.detail or "")


async def test_redirect_to_an_unreachable_host_fails(http: HttpExecutor, here: Server) -> None:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        address = f"http://127.0.0.1:{closed.getsockname()[1]}"
    outcome = await follow(http, here[0], 307, address)
    assert outcome.kind == OutcomeKind.FAILED
    assert (outcome.detail or "").startswith("cannot connect")


def call(url: str) -> HttpCall:
    return build_call({"url": url, "follow_redirects": True}, b"null")


def test_redirect_from_https_to_http_is_rejected() -> None:
    with pytest.raises(RedirectRejected, match="from https to http") as refused:
        redirected(
            call("https://a.example/"), 307, {"Location": "http://a.example/x?token=s3cret"}, allow_link_local=False
        )
    assert "s3cret" not in str(refused.value)
    up = redirected(call("http://a.example/"), 307, {"Location": "https://a.example/x"}, allow_link_local=False)
    assert str(up.url) == "https://a.example/x"


@pytest.mark.parametrize(
    ("location", "url"),
    [
        ("x?y=1#z", "http://a.example/p/x?y=1"),
        ("//b.example/x", "http://b.example/x"),
        ("?q", "http://a.example/p/q?q"),
        ("/a%2Fb%20c", "http://a.example/a%2Fb%20c"),
        # These follow the examples of RFC 3986, 5.4.
        ("", "http://a.example/p/q?r"),
        ("#f", "http://a.example/p/q?r"),
        (".", "http://a.example/p/"),
        ("..", "http://a.example/"),
        ("../../../g", "http://a.example/g"),
        ("/./g/../h", "http://a.example/h"),
        ("g;x=1/./y", "http://a.example/p/g;x=1/y"),
        ("g?y/../x", "http://a.example/p/g?y/../x"),
        ("..g", "http://a.example/p/..g"),
        ("http:g", "http://a.example/p/g"),
    ],
)
def test_a_location_may_be_relative(location: str, url: str) -> None:
    found = redirected(call("http://a.example/p/q?r#s"), 307, {"Location": location}, allow_link_local=False)
    assert str(found.url) == url


@pytest.mark.parametrize("location", ["https://a.example:443/x", "HTTPS://A.Example/x", "//a.example/x"])
def test_another_spelling_of_the_origin_keeps_the_credentials(location: str) -> None:
    found = redirected(call("https://me:s3cret@a.example/"), 307, {"Location": location}, allow_link_local=False)
    assert found.headers["Authorization"] == "Basic bWU6czNjcmV0"
