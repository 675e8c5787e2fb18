"""Tests for the `horae cluster` commands."""

import json

import pytest

from tests.support.horae.cli import Horae
from tests.support.httpapi.backend import NOW_MS
from tests.support.httpapi.threaded import Server
from tests.support.statemachine.workers import open_worker, worker_token


@pytest.mark.slow
def test_status_shows_the_leader_and_nodes(horae: Horae) -> None:
    assert json.loads(horae("cluster", "status").stdout)["leader"] == "n1"
    text = horae("cluster", "status", "--local", "-o", "table").stdout
    assert ["n1", "leader", "yes"] in [line.split()[:3] for line in text.splitlines()]


def test_workers_are_summarized_and_listed(horae: Horae, server: Server) -> None:
    server.backend.apply(worker_token(now_ms=NOW_MS))
    for node in ("gpu-1", "web-1"):
        server.backend.apply(open_worker(node, now_ms=NOW_MS, tags={"zone": "a"}))
    assert "2 live (2 available)" in horae("cluster", "status", "-o", "table").stdout
    [_, row] = horae("cluster", "workers", "--prefix", "gpu", "-o", "table").stdout.splitlines()
    assert row.split()[:6] == ["gpu-1", "available", "0", "0", "2", "zone=a"]


def test_transfer_moves_leadership(horae: Horae, server: Server) -> None:
    server.backend.add_peer("n2")
    assert horae("cluster", "transfer", "n2", "-o", "table").stdout == "node n2 is the leader\n"
    assert server.backend.log.leader == "n2"
    server.backend.log.leader = "n1"
    rejected = horae("cluster", "transfer", "n9", exit_code=1)
    assert "\n  to: " in rejected.stderr


@pytest.mark.parametrize("flags", [(), ("--local",)])
def test_status_without_a_quorum_does_not_call_unreachable_nodes_live(
    horae: Horae, server: Server, flags: tuple[str, ...]
) -> None:
    for node in ("n2", "n3", "n4", "n5"):
        server.backend.add_peer(node)
    assert all(node["live"] for node in json.loads(horae("cluster", "status").stdout)["nodes"])
    server.backend.lose_quorum(reachable=["n2"])
    result = horae("cluster", "status", *flags, exit_code=3)
    view = json.loads(result.stdout)
    assert (view["quorum"], view["leader"], view["requires_tokens"]) == (False, None, False)
    assert view["stale_s"] > 0
    assert [(node["live"], node["reachable"]) for node in view["nodes"]] == [(True, True)] * 2 + [(None, False)] * 3
    assert {node["role"] for node in view["nodes"]} == {"follower"}
    assert "2 of 5 members (n1, n2)" in result.stdout
    metrics = server.backend.service.cluster.metrics_text()[0].decode().splitlines()
    assert {"horae_raft_quorum 0.0", 'horae_peer_reachable{peer="n2"} 1.0'} <= set(metrics)
    assert 'horae_peer_reachable{peer="n3"} 0.0' in metrics
