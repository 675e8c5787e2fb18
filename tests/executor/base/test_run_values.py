"""Run values in targets: syntax, places, escaping, and their independence of secrets."""

import json
import shlex
from typing import Any
from urllib.parse import parse_qsl

import pytest
from hypothesis import given
from hypothesis import strategies as st

from executor.base.run_values import EXAMPLE, REFERENCES_MAX, RunValues, escape_run_values
from executor.base.secret_refs import escape_references, expand
from executor.http.request import build_call
from executor.registry import check_target
from statemachine.model.records import RunKind
from statemachine.store.keys import node_run_id, run_id_of

RUN = RunValues("01a-J-m_x", "2", "2030-01-02T09:00:00.000Z", "1970-01-01T00:00:00.000Z", "7")
ALL = " ".join(f"${{run:{name}}}" for name in RunValues._fields)
HTTP = {"type": "http", "url": "https://a.example/"}
COMMAND = {"type": "command", "argv": ["sh"]}
CONTAINER = {"type": "container", "image": "busybox"}
GRPC = {"type": "grpc", "address": "a.example:443", "rpc": "a.B/C"}
POD = "target.job_template.spec.template.spec"


def kubernetes(kind: str = "containers", **fields: Any) -> dict[str, Any]:
    pod = {"restartPolicy": "Never", "containers": [{"name": "a"}], kind: [{"name": "a", **fields}]}
    return {"type": "kubernetes", "namespace": "a", "job_template": {"spec": {"template": {"spec": pod}}}}


def errors(target: dict[str, Any]) -> dict[str, str]:
    return dict(check_target(target, has_run_values=True))


def body_of(text: str, secret: str = "s3cret") -> str:
    return str(expand(HTTP | {"body": text}, lambda name: secret, RUN)["body"])


@pytest.mark.parametrize(
    "target",
    [
        HTTP | {"url": "https://a.example/${run:id}?a=${run:id}", "headers": {"A": ALL}, "body": ALL},
        GRPC | {"request": '{"a": ${run:attempt}, "b": "${run:id}"}', "metadata": {"a": ALL}},
        COMMAND | {"argv": ["sh", ALL], "env": {"A": ALL}, "stdin": ALL},
        CONTAINER | {"entrypoint": [ALL], "command": [ALL], "env": {"A": ALL}},
        kubernetes(command=[ALL], args=[ALL], env=[{"name": "A", "value": ALL}]),
        kubernetes("initContainers", args=[ALL]),
    ],
    ids=lambda target: target["type"],
)
def test_values_are_inserted(target: dict[str, Any]) -> None:
    text = json.dumps(target)
    for name, value in RUN._asdict().items():
        text = text.replace(f"${{run:{name}}}", value)
    assert errors(target) == {}
    assert expand(target, str, RUN) == json.loads(text)
    assert expand(target, str) == target, "a job from before run values"


@pytest.mark.parametrize(
    ("target", "path"),
    [
        *((HTTP | {"url": url}, "target.url") for url in ("http://${run:id}.example/", "http://a:${run:attempt}/")),
        *((HTTP | {"url": url}, "target.url") for url in ("http://10.0.0.${run:attempt}", "http://${run:id}@a/")),
        (HTTP | {"body": "${secret:key${run:attempt}}"}, "target.body"),
        (HTTP | {"body": "${run:id}" * (REFERENCES_MAX + 1)}, "target.body"),
        (HTTP | {"body": "x" * (64 * 1024 - 20) + "${run:id}"}, "target.body"),
        (HTTP | {"signing_secret": "${run:id}"}, "target.signing_secret"),
        (GRPC | {"address": "a:${run:attempt}"}, "target.address"),
        (GRPC | {"request": '{"a": ${run:id}}'}, "target.request"),
        (COMMAND | {"argv": ["/bin/${run:id}"]}, "target.argv[0]"),
        (COMMAND | {"argv": ["sh", "${run:id} ${secret:a}"]}, "target.argv[1]"),
        (COMMAND | {"user": "u${run:attempt}"}, "target.user"),
        (CONTAINER | {"mounts": ["/srv/${run:id}:/a"]}, "target.mounts[0]"),
        (CONTAINER | {"image": "a:${run:attempt}"}, "target.image"),
        (kubernetes() | {"namespace": "a${run:attempt}"}, "target.namespace"),
        (kubernetes(image="a:${run:attempt}"), f"{POD}.containers[0].image"),
        (kubernetes(env=[{"name": "A${run:attempt}"}]), f"{POD}.containers[0].env[0].name"),
    ],
)
def test_misplaced_values_are_rejected(target: dict[str, Any], path: str) -> None:
    assert list(errors(target)) == [path]


@pytest.mark.parametrize("name", ["due", "ID", "due-at", "job.id", "due_at:%Y", "id ", "due_at|unix", "x" * 5000])
def test_an_unknown_name_is_rejected_with_the_valid_ones(name: str) -> None:
    message = errors(HTTP | {"body": f"${{run:{name}}}"})["target.body"]
    assert ", ".join(RunValues._fields) in message and len(message) < 300


@pytest.mark.parametrize(
    "text", ["${run:-x}", "${run:0:3}", "${run:=id}", "${run: -1}", "${run:i:2}", "${run:$i}", "${run}", "$${run:-x}"]
)
def test_shell_syntax_is_unchanged(text: str) -> None:
    target = COMMAND | {"argv": ["sh", "-c", text + " ${run:attempt}"]}
    assert errors(target) == {}
    assert expand(target, str, RUN)["argv"] == ["sh", "-c", f"{text} 2"]


def test_a_secret_is_not_expanded_again() -> None:
    secret = "${run:id} $${run:id} ${secret:b}"
    assert body_of("${secret:a} ${run:attempt}", secret) == f"{secret} 2"


@given(st.lists(st.sampled_from(["$", "{", "}", "${run:", "${secret:", "run:", "id", "due", " "])).map("".join))
def test_any_text_can_be_escaped(text: str) -> None:
    escaped = escape_run_values({"body": escape_references(text)})["body"]
    assert errors(HTTP | {"body": escaped}) == {}
    assert body_of(escaped) == text


def test_values_need_no_escaping() -> None:
    longest_id = node_run_id(run_id_of("J" * 26, 2**40, RunKind.MANUAL, "N" * 26), "team/a worker")
    assert len(longest_id) <= len(EXAMPLE.id)
    for value in (longest_id, *RUN):
        assert shlex.quote(value) == json.dumps(value)[1:-1] == dict(parse_qsl(f"a={value}"))["a"] == value
        target = HTTP | {"url": "https://a.example/${run:id}?a=${run:id}"}
        url = build_call(expand(target, str, RUN._replace(id=value)), b"null").url
        assert (url.host, url.parts[1:], dict(url.query)) == ("a.example", (value,), {"a": value})
