"""What stands twice because an import border lies between: the two must say the same, or keep their relation."""

from __future__ import annotations

import pytest

import executor.base.secret_refs
import executor.http.signing
import horae.server.bind_policy
import horae.server.settings
import httpapi.client.client
import httpapi.middleware.origin_check
import httpapi.middleware.rate_limit
import httpapi.wire.render
import node.base.config
import node.service.core.proposer
import node.service.core.reads
import node.service.jobs
import node.worker.assignment
import raftlog.storage.disk
import statemachine.store.tables


def test_a_client_waits_longer_than_a_node_takes() -> None:
    delete_s = (
        node.service.core.proposer.WRITE_TIMEOUT_S
        + node.service.core.reads.BARRIER_TIMEOUT_S
        + node.service.jobs.EFFECTIVE_TIMEOUT_S
    )
    assert delete_s < httpapi.client.client.TIMEOUT_S


def test_what_the_api_shows_for_a_secret_is_refused_as_one() -> None:
    assert httpapi.wire.render.SECRET_MASK == executor.http.signing.MASK
    with pytest.raises(ValueError, match="write the secret itself"):
        executor.http.signing.signing_key(httpapi.wire.render.SECRET_MASK)


@pytest.mark.parametrize("text", ["${secret:a}", "${secret:A}", "${secret:-a}", "${secret:a} ", "$${secret:a}", ""])
def test_the_api_and_the_executor_agree_on_what_refers_to_a_secret(text: str) -> None:
    assert (httpapi.wire.render.REFERENCE.fullmatch(text) is not None) is executor.base.secret_refs.is_reference(text)


@pytest.mark.parametrize(
    "host",
    [
        "localhost",
        "127.0.0.1",
        "127.8.9.10",
        "::1",
        "0.0.0.0",
        "::",
        "10.0.0.1",
        "example.org",
        "",
        "169.254.1.1",
        "0x7f.1",
    ],
)
def test_api_and_settings_agree_on_what_is_loopback(host: str) -> None:
    assert httpapi.middleware.origin_check._is_loopback(host) is horae.server.bind_policy.is_loopback(host)


@pytest.mark.parametrize("address", ["127.0.0.1:8101", "[::1]:8101", "localhost:1", "node.example:65535"])
def test_api_and_settings_agree_on_the_host_of_an_address(address: str) -> None:
    assert httpapi.middleware.origin_check._host_of(address) == node.base.config.split_address("http", address)[0]


@pytest.mark.parametrize("unix_ms", [0, 1, 999, 1_796_000_400_000, 1_796_000_400_007, 4_102_444_800_999, -1])
def test_a_run_and_its_target_are_told_the_same_due_time(unix_ms: int) -> None:
    assert httpapi.wire.render.instant(unix_ms) == node.worker.assignment.rfc3339(unix_ms)


def test_both_openers_of_the_environment_ask_for_the_same() -> None:
    assert raftlog.storage.disk.DATABASES_MAX == statemachine.store.tables.DATABASES_MAX
    assert raftlog.storage.disk.READERS_MAX == statemachine.store.tables.READERS_MAX
    assert raftlog.storage.disk.MAP_BYTES == statemachine.store.tables.MAP_SIZE_BYTES


def test_api_and_settings_agree_on_what_a_client_may_ask_for() -> None:
    assert httpapi.middleware.rate_limit.REQUESTS_PER_S_DEFAULT == horae.server.settings.REQUESTS_PER_S_DEFAULT
