"""Custom certificate authorities and client certificates, against real nginx."""

import gc
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from weakref import WeakSet

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from executor.base.interface import OutcomeKind
from executor.http import tls
from executor.http.executor import HttpExecutor
from executor.registry import check_target
from tests.support.certificates import Authority
from tests.support.executor.mutual_tls import MutualTlsServer, mutual_tls_server
from tests.support.executor.servers import Recorder, assignment, run, run_as, self_signed, serving
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MutualTlsServer]:
    with mutual_tls_server(tmp_path_factory.mktemp("nginx")) as running:
        yield running


async def test_connections_are_shared_only_by_one_team_and_certificate(
    http: HttpExecutor, server: MutualTlsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executor.http.client.IDLE_S", 60)
    alice, bob = server.tls("alice"), server.tls("bob")
    calls = [("a", alice), ("a", alice), ("a", bob), ("b", alice)]
    seen = [(await run_as(team, http, assignment(server.url, tls=settings)))[1].split() for team, settings in calls]
    assert [subject for subject, _ in seen] == ["CN=alice", "CN=alice", "CN=bob", "CN=alice"]
    assert seen[0] == seen[1] and len({connection for _, connection in seen}) == 3
    for target in ({"tls": {"ca_cert": alice["ca_cert"]}}, {"verify_tls": False}):
        outcome, log = await run_as("a", http, assignment(server.url, **target))
        assert outcome.status == 400 and "No required SSL certificate" in log
    assert "is not trusted" in str((await run_as("a", http, assignment(server.url)))[0].detail)


async def test_cached_sessions_keep_few_contexts_in_memory(
    server: MutualTlsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    contexts: WeakSet[ssl.SSLContext] = WeakSet()

    def tracked(settings: tls.TlsSettings, verify: bool, build: Any = tls._context) -> Any:
        contexts.add(context := build(settings, verify))
        return context

    for module in ("tls", "connector"):
        monkeypatch.setattr(f"executor.http.{module}.CONTEXTS_CACHED_MAX", 1)
    http, call = HttpExecutor(), assignment(server.url, tls=server.tls("alice"))
    monkeypatch.setattr(tls, "_context", tracked)
    for team in "abcdefgh":
        assert (await run_as(team, http, call))[0].status == 200
    await http.close()
    gc.collect()
    assert len(contexts) <= 4, "besides the cached one, a thread may still refer to its last"


async def test_custom_ca_replaces_the_system_cas_and_checks_the_name(
    http: HttpExecutor, server: MutualTlsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(ROOT / "tests/executor/self_signed.pem"))
    settings = server.tls("alice")
    async with serving(Recorder().record, self_signed()) as url:
        assert "is not trusted" in str((await run(http, assignment(url, tls=settings))).detail)
        assert (await run(http, assignment(url, tls=settings | {"ca_cert": None}))).status == 200
    outcome = await run(http, assignment(server.url.replace("127.0.0.1", "localhost"), tls=settings))
    assert "Hostname mismatch" in str(outcome.detail)


async def test_client_certificate_is_not_sent_to_another_origin(http: HttpExecutor, server: MutualTlsServer) -> None:
    settings = server.tls("alice")
    for location, status in ((server.url, 200), (server.other_url, 307)):
        call = assignment(f"{server.url}/redirect?to={location}", tls=settings, follow_redirects=True)
        outcome = await run(http, call)
        assert outcome.status == status
    assert f"would drop the client certificate: {server.other_url}" in str(outcome.detail)


async def test_contexts_are_cached_per_team_and_bounded(
    server: MutualTlsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "CONTEXTS_CACHED_MAX", 2)
    contexts, settings = tls.TlsContexts(), tls.TlsSettings(**server.tls("alice"))
    a, same, b, _, evicted = [await contexts.get(team, settings, True) for team in "aabca"]
    assert a is same and a is not b and a is not evicted
    assert "PRIVATE" not in repr(settings)
    assert not [link for link in open_files() if "client-certificate" in link]


def open_files() -> list[str]:
    return [str(link.resolve()) for link in Path("/proc/self/fd").iterdir()]


async def test_unusable_secrets_fail_the_attempt_and_name_the_field(
    http: HttpExecutor, server: MutualTlsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "RSA_BITS_MAX", 512)
    settings = server.tls("alice")
    key = serialization.load_pem_private_key(settings["client_key"].encode(), None)
    encodings = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    large = rsa.generate_private_key(65537, 1024).private_bytes(*encodings, serialization.NoEncryption())
    for name, text, error in (
        ("ca_cert", "text", "is not a PEM certificate"),
        ("client_cert", settings["client_key"], "is not a PEM certificate"),
        ("client_key", "text", "is not a PEM private key"),
        ("client_key", server.tls("bob")["client_key"], "cannot be used with tls.client_cert"),
        ("client_key", key.private_bytes(*encodings, serialization.BestAvailableEncryption(b"a")).decode(), "is encr"),
        ("client_key", large.decode(), "is not supported"),
    ):
        outcome = await run(http, assignment(server.url, tls=settings | {name: text}))
        assert outcome.kind is OutcomeKind.FAILED and f"tls.{name} {error}" in str(outcome.detail)


def test_invalid_settings_name_the_field(tmp_path: Path) -> None:
    def paths(settings: dict[str, Any], **target: Any) -> list[str]:
        return [
            path for path, _ in check_target({"type": "http", "url": "https://a.example", "tls": settings} | target)
        ]

    certificate, key = (file.read_text() for file in Authority(tmp_path).issue("a"))
    reference = "${secret:a}"
    assert paths({"ca_cert": certificate, "client_cert": certificate, "client_key": reference}) == []
    assert paths(dict.fromkeys(("ca_cert", "client_cert", "client_key"), reference)) == []
    assert paths({"ca_cert": "/etc/ssl/ca.pem"}) == ["target.tls.ca_cert"]
    assert paths({"ca_cert": certificate}, verify_tls=False) == ["target.tls.ca_cert"]
    assert paths({"ca_cert": certificate}, url="http://a.example") == ["target.tls"]
    assert paths({"client_cert": certificate}) == ["target.tls.client_key"]
    assert paths({"client_key": reference}) == ["target.tls.client_cert"]
    assert paths({"client_cert": certificate, "client_key": key}) == ["target.tls.client_key"]
    assert paths({"client_cert": certificate + key, "client_key": reference}) == ["target.tls.client_cert"]
