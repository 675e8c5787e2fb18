"""The HTTP examples, applied with the CLI and run by a node."""

import json
from pathlib import Path

import pytest
from aiohttp import web

from tests.support.examples import run_example
from tests.support.executor.authentication import AWS_KEYS, CLIENT_ID, CLIENT_SECRET, OAuth2Server, invoke_lambda
from tests.support.executor.mutual_tls import mutual_tls_server
from tests.support.executor.servers import serving
from tests.support.node.http_sink import Sink, sink

pytestmark = pytest.mark.slow

__all__ = ["sink"]


async def test_http_example(tmp_path: Path, sink: Sink) -> None:
    address = {"https://billing.example.com/reports": sink.url}
    result = await run_example("http", tmp_path, address, secrets={"billing-token": "s3cret-token"})
    result.assert_succeeded()
    assert sink.seen[0]["Authorization"] == "Bearer s3cret-token"
    assert result.log.endswith("done")


async def test_incremental_example(tmp_path: Path) -> None:
    async def echo(request: web.BaseRequest) -> web.Response:
        return web.json_response([dict(request.headers), dict(request.query), await request.json()])

    async with serving(echo) as url:
        result = await run_example("incremental", tmp_path, {"https://shop.example.com": url})
    result.assert_succeeded()
    headers, query, body = json.loads(result.log)
    assert query == {"after": "1970-01-01T00:00:00.000Z", "until": headers["Horae-Due-At"]}
    assert body == {"file": f"orders-{headers['Horae-Run-Id']}.csv", "attempt": 1}


async def test_oauth2_example(tmp_path: Path) -> None:
    provider = OAuth2Server()
    async with serving(provider.handle) as url:
        texts = {"https://billing.example.com": url, "https://login.example.com": url, "billing-cron": CLIENT_ID}
        result = await run_example("http-oauth2", tmp_path, texts, secrets={"billing-client-secret": CLIENT_SECRET})
    result.assert_succeeded()
    assert result.log == "got Bearer ***"
    assert provider.token_requests[0]["scope"] == "invoices.write"


async def test_lambda_example(tmp_path: Path) -> None:
    secrets = {f"aws-{name.replace('_', '-')}": value for name, value in AWS_KEYS.items()}
    async with serving(invoke_lambda) as url:
        result = await run_example("lambda", tmp_path, {"https://lambda.eu-west-1.amazonaws.com": url}, secrets=secrets)
    result.assert_succeeded()


async def test_mutual_tls_example(tmp_path: Path) -> None:
    with mutual_tls_server(tmp_path) as server:
        names = "internal-ca", "ledger-client-cert", "ledger-client-key"
        secrets = dict(zip(names, server.tls("alice").values(), strict=True))
        result = await run_example("http-mtls", tmp_path, {"https://ledger.internal:8443": server.url}, secrets=secrets)
    result.assert_succeeded()
    assert result.log.startswith("CN=alice")
