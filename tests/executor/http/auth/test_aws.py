"""AWS Signature Version 4, verified by a real S3 server and by a stand-in for Lambda."""

import sys
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
from aiohttp import web
from msgspec.structs import replace
from yarl import URL

from executor.base.interface import OutcomeKind
from executor.http.auth import aws
from executor.http.executor import HttpExecutor
from executor.registry import check_target
from tests.support.executor.authentication import AWS_KEYS, invoke_lambda
from tests.support.executor.servers import Recorder, assignment, run, run_as, serving
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, s3_server

S3 = {"region": "us-east-1", "service": "s3", "access_key_id": ACCESS_KEY, "secret_access_key": SECRET_KEY}
REGION = {"region": "eu-west-1"}
LAMBDA = REGION | AWS_KEYS


@pytest.fixture(scope="module")
def bucket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with s3_server(tmp_path_factory.mktemp("s3")) as url:
        yield f"{url}/{BUCKET}"


@pytest.fixture
async def function() -> AsyncIterator[str]:
    async with serving(invoke_lambda) as url:
        yield f"{url}/functions/arn:aws:lambda:eu-west-1:1:function:a%20b/invocations?b=x+y/z&Qualifier=$LATEST"


@pytest.mark.parametrize("key", ["plain", "day=1/12:00%20a+b(é)~%25", "a%2cb,c%7E%40"])
async def test_s3_accepts_the_signature(http: HttpExecutor, bucket: str, key: str) -> None:
    headers = {"X-Amz-Meta-Note": "two  spaces"}
    outcome, log = await run_as(
        "a", http, assignment(f"{bucket}/{key}", method="PUT", body="é", headers=headers, aws=S3)
    )
    assert outcome.kind is OutcomeKind.SUCCEEDED, log
    assert (await run_as("a", http, assignment(f"{bucket}/{key}", method="GET", aws=S3)))[1] == "é"


async def test_s3_checks_the_query_and_the_key(http: HttpExecutor, bucket: str) -> None:
    url = f"{bucket}?prefix=a+b/c:%2B%3D%2c%7E*&list-type=2&delimiter="
    assert (await run(http, assignment(url, method="GET", aws=S3))).status == 200
    outcome, log = await run_as("a", http, assignment(url, method="GET", aws=S3 | {"secret_access_key": "wrong"}))
    assert outcome.status == 403 and "SignatureDoesNotMatch" in log


@pytest.mark.parametrize(("service", "path"), [("s3", "/a%3Ab"), ("lambda", "/a:b")])
def test_canonical_url_keeps_the_origin(service: str, path: str) -> None:
    url = aws.canonical_url(URL("https://aws.test:8443/a:b?c=d+e"), service)
    assert str(url) == f"https://aws.test:8443{path}?c=d%20e"


async def test_session_token_is_signed(http: HttpExecutor, function: str) -> None:
    outcome, log = await run_as("a", http, assignment(function, aws=LAMBDA | {"session_token": "IQoJb3/+="}))
    assert (outcome.kind, log) == (OutcomeKind.SUCCEEDED, "token IQoJb3/+=")


async def test_function_error_with_status_200_is_a_failure(http: HttpExecutor, function: str) -> None:
    outcome = await run(http, assignment(function, args=b'"fail"', aws=LAMBDA))
    assert (outcome.kind, outcome.status) == (OutcomeKind.FAILED, 200)
    assert "Unhandled" in str(outcome.detail)


async def test_redirect_is_signed_again_only_within_the_origin(http: HttpExecutor) -> None:
    async def moved(request: web.Request) -> web.StreamResponse:
        if "to" in request.query:
            return web.Response(status=307, headers={"Location": request.query["to"]})
        return await invoke_lambda(request)

    other, settings = Recorder(), LAMBDA | {"session_token": "session"}
    async with serving(moved) as url, serving(other.record) as other_url:
        for location, kind in (("/new", OutcomeKind.SUCCEEDED), (other_url, OutcomeKind.FAILED)):
            outcome = await run(http, assignment(f"{url}/?to={location}", aws=settings, follow_redirects=True))
            assert outcome.kind is kind
    assert "Authorization" in str(outcome.detail) and other.requests == []


@pytest.mark.parametrize("target", ["/a%2Cb,c/%7e%3a?ids=a%2Cb,c&to=a%40b&x=%2f%7E*", "/a//b/../c?a=1", "/?"])
async def test_the_signature_covers_the_url_as_it_is_sent(http: HttpExecutor, target: str) -> None:
    async with serving(invoke_lambda) as url:
        outcome, log = await run_as("a", http, assignment(url + target, aws=LAMBDA))
    assert outcome.kind is OutcomeKind.SUCCEEDED, log


@pytest.mark.parametrize(("teams", "is_allowed"), [((), False), (("b",), False), (("a",), True), (("*",), True)])
async def test_node_identity_is_only_for_allowed_teams(
    function: str, monkeypatch: pytest.MonkeyPatch, teams: tuple[str, ...], is_allowed: bool
) -> None:
    for name, value in (AWS_KEYS | {"session_token": "the-session-of-the-node"}).items():
        monkeypatch.setenv(f"AWS_{name.upper()}", value)
    http, call = HttpExecutor(aws_identity_teams=teams), assignment(function, aws=REGION)
    outcome, log = await run_as("a", http, replace(call, prepared=http.prepare(call.target, call.args)))
    await http.close()
    if is_allowed:
        assert (outcome.kind, log) == (OutcomeKind.SUCCEEDED, "token ***")
    else:
        assert outcome.status is None and "--allow-aws-identity a" in str(outcome.detail)


async def test_secret_cannot_inject_a_header(http: HttpExecutor, function: str) -> None:
    outcome = await run(http, assignment(function, aws=LAMBDA | {"session_token": "a\r\nHorae-Attempt: 9"}))
    assert outcome.status is None and "aws.session_token" in str(outcome.detail)


async def test_missing_extra_is_named(http: HttpExecutor, function: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "awscrt.auth", None)
    monkeypatch.setattr(aws, "_awscrt", aws._awscrt.__wrapped__)
    assert ".[aws]" in str((await run(http, assignment(function, aws=LAMBDA))).detail)


@pytest.mark.parametrize(
    ("settings", "headers", "path"),
    [
        ({"region": "EU West"}, {}, "aws.region"),
        ({"service": "a/b"}, {}, "aws.service"),
        ({"access_key_id": "a"}, {}, "aws.secret_access_key"),
        ({"secret_access_key": "${secret:a}"}, {}, "aws.access_key_id"),
        ({"access_key_id": "a", "secret_access_key": "literal"}, {}, "aws.secret_access_key"),
        ({"access_key_id": "a", "secret_access_key": "${secret:a}", "session_token": "b"}, {}, "aws.session_token"),
        ({}, {"X-Amz-Date": "a"}, "headers.X-Amz-Date"),
        ({}, {"Authorization": "a"}, "aws"),
    ],
)
def test_invalid_settings_name_the_field(settings: dict[str, Any], headers: dict[str, str], path: str) -> None:
    target = {"type": "http", "url": "https://a.example", "headers": headers, "aws": REGION | settings}
    assert [found for found, _ in check_target(target)] == [f"target.{path}"]
