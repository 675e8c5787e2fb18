"""Tests for the error messages and exit codes of API requests."""

import socket
from functools import partial

import pytest

from horae_sdk import AsyncClient
from httpapi.formats.problem import NoSuchPath
from node.interface.errors import FieldError, Malformed, OutcomeUnknown, TargetNotGranted, Unavailable
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server


def test_rejection_names_the_fields_and_exits_with_1(horae: Horae) -> None:
    arguments = ("job", "create", "--name", "beat", "--schedule", "@every 5s", "--tz", "Mars/Olympus", "--noop")
    result = horae(*arguments, "--priority", "10", exit_code=1)
    assert "\n  tz: " in result.stderr
    assert "\n  priority: " in result.stderr
    assert result.stdout == ""


def test_unreachable_cluster_exits_with_3(horae: Horae) -> None:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        address = f"127.0.0.1:{closed.getsockname()[1]}"
    result = horae("job", "list", "--server", address, exit_code=3)
    assert address in result.stderr
    assert "horae dev" in result.stderr


@pytest.mark.parametrize(("error", "repeat"), [(Unavailable(), False), (OutcomeUnknown(), True)])
def test_no_quorum_exits_with_3_and_warns_of_an_unknown_outcome(
    horae: Horae, server: Server, error: Exception, repeat: bool
) -> None:
    server.backend.fail_with(error)
    result = horae("job", "create", "--name", "a", "--schedule", "@every 5s", "--noop", exit_code=3)
    assert str(error) in result.stderr
    assert ("--idempotency-key" in result.stderr) is repeat


def test_addresses_are_tried_in_order(horae: Horae, server: Server) -> None:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        address = f"127.0.0.1:{closed.getsockname()[1]}"
    horae("job", "list", "--server", f"{address},{server.address}")


@pytest.mark.parametrize("verb", ["show", "logs", "cancel", "heartbeat"])
def test_unknown_run_id_suggests_run_list(horae: Horae, verb: str) -> None:
    more = ("--fence-token", "1") if verb == "heartbeat" else ()
    stderr = horae("run", verb, "nightly-report", *more, exit_code=1).stderr
    assert "nightly-report" in stderr and "horae run list JOB" in stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "error", [NoSuchPath(), Malformed("Invalid.", [FieldError(path="health", message="unknown parameter")])]
)
def test_unknown_request_suggests_an_older_release(horae: Horae, server: Server, error: Exception) -> None:
    server.backend.fail_with(error)
    assert "older release" in horae("job", "list", exit_code=1).stderr


def test_a_missing_grant_is_reported_once_without_a_token_hint(horae: Horae, server: Server) -> None:
    server.backend.fail_with(TargetNotGranted.of_field("target.type", "team red may not use command targets"))
    rejected = horae("job", "list", env={"HORAE_TOKEN": "t"}, exit_code=1)
    assert rejected.stderr == "Error: Team red may not use command targets.\n"


def test_a_slow_node_is_not_reported_as_unreachable(horae: Horae, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.support.api.AsyncClient", partial(AsyncClient, timeout_s=0.3))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        message = horae("job", "list", "--server", f"127.0.0.1:{silent.getsockname()[1]}", exit_code=3).stderr
    assert "horae doctor" in message
    assert "Cannot reach" not in message


@pytest.mark.slow
@pytest.mark.parametrize("command", ["job list", "doctor", "login"])
@pytest.mark.parametrize(("scheme", "exit_code"), [("http", 3), ("socks5", 2)])
def test_unusable_proxy_is_named_and_spares_a_local_node(
    horae: Horae, monkeypatch: pytest.MonkeyPatch, command: str, scheme: str, exit_code: int
) -> None:
    monkeypatch.setenv("all_proxy", f"{scheme}://me:hunter2@127.0.0.1:1")
    for name in ("http_proxy", "https_proxy", "no_proxy"):
        monkeypatch.setenv(name, "")
    output = horae(*command.split(), "--server", "https://horae.invalid", exit_code=exit_code).output
    assert [text in output for text in ("all_proxy", "NO_PROXY", "hunter2")] == [True, True, False]
    horae("job", "list")
