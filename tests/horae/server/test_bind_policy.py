"""Tests for listener and egress safety checks."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from horae.server.bind_policy import open_probes
from horae.server.settings import ServeSettings
from node.base.config import ConfigError, is_loopback

SETTINGS = ServeSettings(
    data_dir=Path("/nowhere"),
    node_id="n1",
    http="127.0.0.1:8101",
    raft="127.0.0.1:7101",
    peers={"n1": "127.0.0.1:7101"},
    cluster_secret_file=Path("/nowhere/secret"),
)
ELSEWHERE = {"http": "10.0.0.1:8101"}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (ELSEWHERE, "TLS"),
        (ELSEWHERE | {"auth": "none"}, "--auth none"),
        ({"grpc_listen": "0.0.0.0:9101"}, "grpc-listen .*--tls-cert"),
        ({"grpc_listen": "0.0.0.0:9101", "auth": "none"}, "grpc-listen .*--auth none"),
        ({"grpc_listen": "9101"}, "grpc-listen"),
        ({"raft": "10.0.0.1:7101", "peers": {"n1": "10.0.0.1:7101"}}, "not encrypted"),
        ({"deny_egress": "10.0.0.0/8,x"}, "deny_egress: 'x'"),
        ({"open": "healthz,everything"}, "healthz, readyz, metrics"),
    ],
)
def test_unsafe_or_invalid_network_settings_are_rejected(change: dict[str, Any], expected: str) -> None:
    with pytest.raises(ConfigError, match=expected):
        replace(SETTINGS, **change).validate()


def test_raft_tls_allows_a_non_loopback_address() -> None:
    files = {name: Path("/nowhere") for name in ("raft_tls_cert", "raft_tls_key", "raft_tls_ca")}
    replace(SETTINGS, raft="10.0.0.1:7101", peers={"n1": "10.0.0.1:7101"}, **files).validate()  # type: ignore[arg-type]


def test_a_reachable_grpc_api_requires_tokens_and_denies_loopback_to_jobs() -> None:
    settings = replace(SETTINGS, grpc_listen="10.0.0.1:9101")
    assert settings.requires_tokens and not settings.egress_rules().allow_loopback


def test_insecure_does_not_disable_tokens() -> None:
    settings = replace(SETTINGS, **ELSEWHERE, insecure=True)
    settings.validate()
    assert settings.requires_tokens
    assert not replace(settings, auth="none").requires_tokens


def test_loopback_requires_tokens_only_with_auth_tokens() -> None:
    assert not SETTINGS.requires_tokens
    assert replace(SETTINGS, auth="tokens").requires_tokens


@pytest.mark.parametrize(
    ("host", "loopback"),
    [("127.0.0.1", True), ("127.9.9.9", True), ("::1", True), ("localhost", True), ("0.0.0.0", False), ("a.b", False)],
)
def test_is_loopback_accepts_only_local_addresses(host: str, loopback: bool) -> None:
    assert is_loopback(host) is loopback


def test_open_probes_are_comma_separated() -> None:
    assert open_probes("healthz, metrics") == ("healthz", "metrics")
    assert open_probes("") == ()


def test_jobs_may_call_loopback_only_if_the_cluster_is_local() -> None:
    assert SETTINGS.egress_rules().allow_loopback
    for change in ({"http": "0.0.0.0:8101"}, {"raft": "10.0.0.1:7101"}):
        assert not replace(SETTINGS, **change).egress_rules().allow_loopback  # type: ignore[arg-type]


def test_a_loopback_node_of_a_remote_cluster_does_not_let_jobs_call_its_machine() -> None:
    node = replace(SETTINGS, peers={**SETTINGS.peers, "n2": "10.0.0.1:7101"})
    assert node.egress_rules().block_reason("127.0.0.1") is not None
