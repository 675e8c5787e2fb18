"""`horae doctor` against an in-process node: exit codes, unreachable nodes and jobs that no node can run."""

import json
import socket
from dataclasses import replace
from typing import Any

import pytest

from node.interface.errors import Unavailable
from node.interface.explanations import Verdict, error
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server

NOWHERE = "127.0.0.1:1"


@pytest.fixture(autouse=True)
def healthy(server: Server) -> None:
    server.backend.log.status_changes["disk_free_bytes"] = 2**40
    server.backend._renew(down=())


def findings(horae: Horae, *command: str, exit_code: int) -> dict[str, dict[str, Any]]:
    return {item["code"]: item for item in json.loads(horae(*command, exit_code=exit_code).stdout)["findings"]}


@pytest.mark.slow
def test_every_command_shows_the_same_findings(horae: Horae, server: Server) -> None:
    assert "healthy" in horae("doctor", "-o", "table").stdout
    server.backend.log.status_changes["low_disks"] = ("n1",)
    found = findings(horae, "doctor", exit_code=1)
    assert list(found) == ["disk_full"]
    for command in (["status"], ["cluster", "status"]):
        assert findings(horae, *command, exit_code=0) == found
        assert "error: disk_full" in horae(*command, "-o", "table").stdout
    server.backend.lose_quorum()
    for command in (["doctor"], ["status"], ["cluster", "status"]):
        assert list(findings(horae, *command, exit_code=3)) == ["disk_full", "no_quorum"]
        text = horae(*command, "-o", "table", exit_code=3).stdout
        assert "error: no_quorum" not in text and "    consequence: no_quorum" in text


def test_address_of_a_member_that_is_down_is_a_consequence(horae: Horae, server: Server) -> None:
    peer = server.backend.add_peer()
    peer.open_session(NOWHERE)
    peer.expire_session()
    found = findings(horae, "doctor", "--server", f"{server.address},{NOWHERE}", exit_code=1)
    assert found["server_unavailable"]["caused_by"] == {"code": "member_down", "node": "n2", "team": None}


def test_unreachable_cluster_is_an_error(horae: Horae) -> None:
    found = findings(horae, "doctor", "--server", f"me:hunter2@{NOWHERE}", exit_code=3)["server_unavailable"]
    assert (found["severity"], found["message"].count(NOWHERE)) == ("error", 1)
    assert "hunter2" not in found["message"]


@pytest.mark.slow
def test_node_that_refuses_the_request_says_what_it_waits_for(horae: Horae, server: Server) -> None:
    def as_with_an_empty_data_directory(*_: Any, **__: Any) -> None:
        raise Unavailable

    server.backend.intercept("diagnosis.get", as_with_an_empty_data_directory)
    server.backend.intercept("cluster.ready", lambda _: "pass --bootstrap")
    assert "pass --bootstrap" in findings(horae, "doctor", exit_code=3)["server_unavailable"]["message"]


def test_nodes_without_data_are_one_cause_even_if_they_cannot_check_tokens(horae: Horae, server: Server) -> None:
    server.backend.lose_quorum()
    server.backend.log.status_changes |= {"is_empty": True, "finds_no_data": True, "waiting_reason": "it is empty"}
    server.backend.not_ready = "it is empty"
    server.backend.intercept("tokens.are_required", lambda _: server.backend.service.cluster.status())
    both = f"{server.address},{server.address.replace('127.0.0.1', 'localhost')}"
    [found] = json.loads(horae("doctor", "--server", both, exit_code=3).stdout)["findings"]
    assert found["code"] == "data_missing" and all(address in found["message"] for address in both.split(","))
    assert "restore a backup" in horae("status", exit_code=3).stderr


def test_hung_address_is_not_awaited(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.doctor.command.STRAGGLERS_S", 0)
    with socket.create_server(("127.0.0.1", 0)) as hung:
        address = f"127.0.0.1:{hung.getsockname()[1]}"
        [found] = findings(horae, "doctor", "--server", f"{address},{server.address}", exit_code=4).values()
    assert found["message"].endswith(f"{address}: It did not respond in time.")


def test_two_clusters_are_an_error(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.doctor.command.STRAGGLERS_S", 60)
    ids = iter("ab")

    async def in_another_cluster(get: Any, **options: Any) -> Verdict:
        return replace(await get(**options), cluster_id=next(ids))

    server.backend.intercept("diagnosis.get", in_another_cluster)
    both = f"{server.address},{server.address.replace('127.0.0.1', 'me:hunter2@localhost')}"
    found = findings(horae, "doctor", "--server", both, exit_code=1)["different_clusters"]
    assert "backup" in found["remedy"] and "hunter2" not in found["message"]


@pytest.mark.slow
@pytest.mark.parametrize(("node", "exit_code"), [("n2", 0), ("n3", 1)])
def test_node_that_is_asked_knows_best_whether_it_is_ready(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch, node: str, exit_code: int
) -> None:
    monkeypatch.setattr("horae.cli.doctor.command.STRAGGLERS_S", 60)
    changes: list[Any] = [{"findings": [error("no_quorum", "", "", node)]}, {"node": "n2"}]

    async def on_two_nodes(get: Any, **options: Any) -> Verdict:
        return replace(await get(**options), **changes.pop())

    server.backend.intercept("diagnosis.get", on_two_nodes)
    both = f"{server.address},{server.address.replace('127.0.0.1', 'localhost')}"
    horae("doctor", "--server", both, exit_code=exit_code)


@pytest.mark.slow
def test_jobs_are_checked_in_pages_up_to_a_limit(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.service.cluster.unrunnable.JOBS_CHECKED_MAX", 2)
    backend = server.backend
    for name in "abc":
        backend.create_job(name=name)
    horae("job", "pause", backend.create_job(name="paused", run_on={"gpu": "yes"}))
    job_id = backend.create_job(name="train", run_on={"gpu": "yes"})
    assert not findings(horae, "doctor", "--jobs-max", "3", exit_code=0)
    message = findings(horae, "doctor", exit_code=0)["no_matching_node"]["message"]
    assert "1 of 5" in message and "default/train: no live node has the tags gpu=yes" in message
    monkeypatch.setattr("horae.cli.doctor.command.ALL_JOBS_MAX", 4)
    assert not findings(horae, "doctor", exit_code=0)
    assert "no_matching_node" in findings(horae, "doctor", "--jobs-max", "5", exit_code=0)
    backend.fire(job_id)
    assert "runs_unplaceable" in findings(horae, "doctor", exit_code=4)


def test_overdue_ticks_are_an_error_unless_the_cluster_is_paused(horae: Horae, server: Server) -> None:
    server.backend.create_job()
    server.backend.clock.now_ms += 20_000
    assert list(findings(horae, "doctor", exit_code=1)) == ["tick_overdue"]
    horae("cluster", "pause")
    assert list(findings(horae, "doctor", exit_code=4)) == ["cluster_paused"]
