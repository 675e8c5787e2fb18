"""The default `timeout_s` depends on the target type, in the API and in each command that writes a job."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from horae_sdk import Client
from tests.support.horae.cli import Horae, shown_job
from tests.support.httpapi.threaded import Server

TEMPLATE = {"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": "a:1"}]}}}}
COMMAND = {"type": "command", "argv": ["ls"]}
CONTAINER = {"type": "container", "image": "a:1"}
KUBERNETES = {"type": "kubernetes", "namespace": "a", "job_template": TEMPLATE}
HTTP = {"type": "http", "url": "https://a.example/"}
GRPC = {"type": "grpc", "address": "a.example:443", "rpc": "a.B/C"}
SIGNED = {"url": "https://n.example/", "signing_secret": "a-literal-signing-secret"}


@pytest.fixture
def client(server: Server) -> Iterator[Client]:
    with Client(server.address) as created:
        yield created


def job(target: dict[str, Any], **fields: Any) -> Any:
    return {"name": "a", "schedule": "@every 1d", "target": target} | fields


def applied(horae: Horae, manifest: str) -> tuple[float, int]:
    """Apply a manifest, and return the job's timeout and version."""
    horae("job", "apply", "-f", "-", input=manifest)
    shown = shown_job(horae, "a")
    return shown["timeout_s"], shown["version"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "timeout_s"), [(COMMAND, 3600), (CONTAINER, 3600), (KUBERNETES, 3600), (HTTP, 60), (GRPC, 60)]
)
def test_new_job(client: Client, horae: Horae, target: dict[str, Any], timeout_s: float) -> None:
    client.create_job(job(target))
    assert shown_job(horae, "a")["timeout_s"] == timeout_s
    assert applied(horae, json.dumps(job(target))) == (timeout_s, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "target", "timeout_s"),
    [
        (job(COMMAND, timeout_s=60), COMMAND | {"argv": ["id"]}, 60),
        (job(COMMAND, timeout_s=61), COMMAND, 3600),
        (job(COMMAND, timeout_s=60), CONTAINER, 3600),
        (job(HTTP), COMMAND, 3600),
        (job(COMMAND), HTTP, 60),
    ],
)
def test_put_without_a_timeout(client: Client, stored: Any, target: dict[str, Any], timeout_s: float) -> None:
    client.put_job(stored)
    assert client.put_job(job(target))["timeout_s"] == timeout_s


def test_patch_keeps_the_timeout_unless_it_resets_it(client: Client) -> None:
    job_id = client.put_job(job(HTTP))["job_id"]
    patches: list[Any] = [{"target": COMMAND}, {"timeout_s": None}, {"target": HTTP}, {"timeout_s": None}]
    assert [client.patch_job(job_id, patch)["timeout_s"] for patch in patches] == [60, 3600, 3600, 60]


@pytest.mark.slow
@pytest.mark.parametrize("notify", [None, SIGNED], ids=["put", "patch"])
def test_file_that_relied_on_the_old_default_changes_nothing(client: Client, horae: Horae, notify: Any) -> None:
    client.put_job(job(COMMAND, timeout_s=60, notify=notify))
    manifest = job(COMMAND, notify=shown_job(horae, "a")["notify"])
    assert applied(horae, json.dumps(manifest)) == (60, 1)
    horae("job", "apply", "--diff", "--exit-code", "-f", "-", input=json.dumps(manifest))
    assert applied(horae, json.dumps(manifest | {"priority": 9})) == (60, 2)
    assert applied(horae, json.dumps(manifest | {"timeout_s": "1h"})) == (3600, 3)


@pytest.mark.slow
@pytest.mark.parametrize(("timeout_s", "other_s"), [(60, 3600), (3600, 60)])
def test_export_restores_either_default(client: Client, horae: Horae, timeout_s: float, other_s: float) -> None:
    client.put_job(job(COMMAND, timeout_s=timeout_s))
    exported = horae("job", "export", "a").stdout
    client.put_job(job(COMMAND, timeout_s=other_s))
    assert applied(horae, exported) == (timeout_s, 3)
    client.delete_job("a")
    assert applied(horae, exported) == (timeout_s, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "flags", "timeout_s"),
    [
        (job(COMMAND, timeout_s=60), ["--priority", "9"], 60),
        (job(COMMAND, timeout_s=60), ["--unset", "timeout"], 3600),
        (job(HTTP), ["--command", "ls"], 3600),
        (job(HTTP, timeout_s=5), ["--command", "ls"], 5),
        (job(COMMAND), ["--url", "https://a.example/"], 60),
    ],
)
def test_update_flags(client: Client, horae: Horae, stored: Any, flags: list[str], timeout_s: float) -> None:
    client.put_job(stored)
    horae("job", "update", "a", *flags)
    assert shown_job(horae, "a")["timeout_s"] == timeout_s
