"""Descriptions of attempts. tests/browser/test_run_page.py compares those of a real node with what its targets got."""

import json
from typing import Any

import msgspec
import pytest

from executor.base.run_values import EXAMPLE
from executor.base.secret_refs import expand
from executor.description import Description, describe
from executor.http.executor import HttpExecutor
from statemachine.model.targets import Target
from tests.support.executor.servers import Collected, Recorder, assignment, serving

SECRET = "${secret:key}"
HTTP = {"type": "http", "url": "https://a.example/"}
ENV = {"REGION": f"eu-{SECRET}", "DB_PASSWORD": "hunter2", "DAY": "${run:due_at}"}


def described(target: dict[str, Any]) -> Description:
    stored = msgspec.to_builtins(msgspec.convert(target, Target))
    return describe(msgspec.structs.replace(assignment("", args=b'{"n":1}'), target=stored), EXAMPLE)


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("/", {}),
        ("/a/../é?day=${run:due_at}#part", {"method": "get", "headers": {"Accept": "a: b", "X-Empty": ""}}),
        ("/r?ids=a%2Cb,c&to=a%40b&x=%7e", {}),
        ("/r?", {}),
        ("/a%2Fb", {"body": "é\r\n\r\n$${secret:key} ${run:attempt}", "headers": {"Host": "other.example"}}),
    ],
)
async def test_http_description_is_what_the_receiver_gets(path: str, fields: dict[str, Any]) -> None:
    recorder, executor = Recorder(), HttpExecutor()
    async with serving(recorder.record) as url:
        target = {"type": "http", "url": url + path} | fields
        await executor.run(assignment(args=b'{"n":1}', **expand(target, str, EXAMPLE)), Collected())
        await executor.close()
    [(request, body)], shown = recorder.requests, described(target)
    assert (shown.method, shown.url, shown.body) == (request.method, url + request.raw_path, body.decode())
    assert shown.headers == dict(request.headers)


@pytest.mark.parametrize(
    ("fields", "header"),
    [
        ({"url": "https://me:hunter2@a.example/?a=1&api_key=hunter2"}, "Authorization"),
        ({"headers": {"authorization": f"hunter2 {SECRET}"}}, "authorization"),
        ({"headers": {"X-Api-Key": "hunter2", "Cookie": "hunter2"}}, "X-Api-Key"),
        ({"signing_secret": "hunter2" * 3}, "webhook-signature"),
        ({"body": SECRET}, "Content-Length"),
        ({"oauth2": {"token_url": "https://a.example", "client_id": "a", "client_secret": SECRET}}, "Authorization"),
        ({"aws": {"region": "eu-west-1"}, "tls": {"client_cert": SECRET, "client_key": SECRET}}, "Authorization"),
    ],
)
def test_credentials_and_what_is_computed_from_them_are_masked(fields: dict[str, Any], header: str) -> None:
    shown = described(HTTP | fields)
    assert shown.headers[header] == "***" and "hunter2" not in repr(shown)


@pytest.mark.parametrize(
    ("content_type", "body"), [("application/x-www-form-urlencoded", "a=%s"), ("application/json", '[%s, "%s"]')]
)
def test_a_mask_is_not_escaped(content_type: str, body: str) -> None:
    fields = {"url": f"https://a.example/{SECRET}?a={SECRET}", "headers": {"Content-Type": content_type}}
    shown = described(HTTP | fields | {"body": body.replace("%s", SECRET)})
    assert (shown.url, shown.body) == ("https://a.example/***?a=***", body.replace("%s", "***"))
    assert shown.headers["Content-Length"] == "***"


def test_container_has_its_command_and_variables() -> None:
    shown = described({"type": "container", "image": "a:1", "entrypoint": ["sh"], "command": ["-x"], "env": ENV})
    assert (shown.image, shown.argv) == ("a:1", ["sh", "-x"])
    expected = {"REGION": "eu-***", "DB_PASSWORD": "***", "DAY": EXAMPLE.due_at, "HORAE_FENCE_TOKEN": "7"}
    assert shown.env.items() >= expected.items()


def test_grpc_call_has_its_metadata_and_message() -> None:
    shown = described({"type": "grpc", "address": "a:1", "rpc": "a.B/C", "metadata": {"Key-Bin": SECRET}})
    assert (shown.method, shown.url, shown.body) == ("a.B/C", "a:1", '{"n":1}')
    assert shown.headers.items() >= {"key-bin": "***", "horae-fence-token": "7"}.items()


def test_kubernetes_job_has_its_manifest() -> None:
    env = [{"name": "TOKEN", "value": "hunter2"}, {"name": "OTHER", "valueFrom": {}}]
    template = {"spec": {"template": {"spec": {"containers": [{"image": "a:1", "env": env}]}}}}
    job = json.loads(described({"type": "kubernetes", "namespace": "batch", "job_template": template}).body or "")
    values = {one["name"]: one.get("value") for one in job["spec"]["template"]["spec"]["containers"][0]["env"]}
    assert (job["metadata"]["namespace"], values["TOKEN"], values["HORAE_FENCE_TOKEN"]) == ("batch", "***", "7")
