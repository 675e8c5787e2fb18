"""Validation of node and server settings."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from horae.server.execution import socket_path
from horae.server.settings import ServeSettings
from node.base.config import (
    ConfigError,
    NodeConfig,
    split_address,
)

SETTINGS = ServeSettings(
    data_dir=Path("/nowhere"),
    node_id="n1",
    http="127.0.0.1:8101",
    raft="127.0.0.1:7101",
    peers={"n1": "127.0.0.1:7101", "n2": "127.0.0.1:7102"},
    cluster_secret_file=Path("/nowhere/secret"),
)


def test_cli_defaults_match_node_defaults() -> None:
    SETTINGS.validate()
    config = NodeConfig(node="n", http="h", raft="r")
    assert (SETTINGS.node_config().slots, SETTINGS.ahead) == (config.slots, config.ahead)


def test_container_slots_are_capped_at_total_slots() -> None:
    assert SETTINGS.node_config().kind_slots == {"container": 32, "command": 256, "grpc": 256, "kubernetes": 256}
    assert replace(SETTINGS, slots=4096).node_config().kind_slots == {"container": 32}
    assert replace(SETTINGS, slots=8, command_slots=2).node_config().kind_slots == {"container": 8, "command": 2}


@pytest.mark.parametrize(
    ("change", "part"),
    [
        ({"http": "0.0.0.0:8101"}, "--insecure"),
        ({"raft": "10.0.0.1:7101", "peers": {"n1": "10.0.0.1:7101"}}, "--insecure"),
        ({"http": "127.0.0.1"}, "HOST:PORT"),
        ({"http": "127.0.0.1:0"}, "HOST:PORT"),
        ({"http": "127.0.0.1:99999"}, "HOST:PORT"),
        ({"http": ":8101"}, "HOST:PORT"),
        ({"container_slots": 9, "slots": 8}, "container_slots: must be 0 to slots"),
        ({"command_slots": 9, "slots": 8}, "command_slots"),
        ({"tags": {"-": "x"}}, "tag -=x:"),
        ({"tags": {str(number): "" for number in range(33)}}, "32 tags"),
        ({"node_id": "n3"}, "peers: must include this node"),
        ({"raft": "127.0.0.1:7109"}, "raft: 127.0.0.1:7109"),
        ({"peers": {"n1": "127.0.0.1:7101", "N/2": "127.0.0.1:7102"}}, "peers: .N/2."),
        ({"peers": {"n1": "127.0.0.1:7101", "n2": "127.0.0.1"}}, "HOST:PORT"),
        ({"peers": {"n1": "127.0.0.1:7101", "n2": "127.0.0.1:7101"}}, "same address"),
        ({"node_id": "N 1"}, "node id"),
        ({"docker_socket": "tcp://10.0.0.1:2375"}, "must be a Unix socket, such as unix:///var/run/docker.sock"),
        ({"docker_socket": "docker.sock"}, "must be a Unix socket"),
        ({"slots": 0}, "slots"),
        ({"ahead": -1}, "ahead"),
    ],
)
def test_invalid_settings_are_named_in_the_error(change: dict[str, Any], part: str) -> None:
    with pytest.raises(ConfigError, match=part):
        replace(SETTINGS, **change).validate()


def test_insecure_allows_a_public_listener() -> None:
    replace(SETTINGS, http="0.0.0.0:8101", insecure=True).validate()


@pytest.mark.parametrize(
    "change",
    [{"coordinator_every_s": 0.9}, {"step_every_s": 0.28}, {"shutdown_timeout_s": -1}, {"late_result_grace_s": 0.5}],
)
def test_conflicting_node_timings_are_rejected(change: dict[str, float]) -> None:
    config = NodeConfig(node="n1", http="h", raft="r")
    config.validate()
    with pytest.raises(ConfigError):
        replace(config, **change).validate()  # type: ignore[arg-type]


@pytest.mark.parametrize("address", ["unix:///run/docker.sock", "/run/docker.sock"])
def test_docker_socket_accepts_a_url_or_a_path(address: str) -> None:
    replace(SETTINGS, docker_socket=address).validate()
    assert socket_path(address) == "/run/docker.sock"


def test_address_splits_into_host_and_port() -> None:
    assert split_address("http", "[::1]:80") == ("::1", 80)
    assert split_address("http", "localhost:80") == ("localhost", 80)
