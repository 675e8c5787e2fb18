"""The connection follows the kubeconfig's TLS and proxy settings. tests/kubernetes uses a real API server."""

import json
import ssl
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from executor.kubernetes.api import KubernetesApi, NotDelivered
from horae.server.tls import server_context
from tests.support.certificates import Authority
from tests.support.scripted_http import OK, scripted

CA, NAME = {"certificate-authority": "authority.pem"}, {"tls-server-name": "api.test"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cluster", "connects"),
    [
        (CA | NAME, True),
        ({"insecure-skip-tls-verify": True}, True),
        (CA, False),
        (NAME, False),
        (CA | NAME | {"proxy-url": "http://127.0.0.1:1"}, False),
    ],
)
async def test_connection_with_a_client_certificate(cluster: dict[str, Any], connects: bool, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    tls = server_context(*authority.issue("api", "api.test"))
    tls.load_verify_locations(authority.file)
    tls.verify_mode = ssl.CERT_REQUIRED
    certificate, key = map(str, authority.issue("horae"))
    async with scripted(OK, closes=True, tls=tls) as server:
        config = {
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": cluster | {"server": f"https://{server.address}"}}],
            "users": [{"name": "u", "user": {"client-certificate": certificate, "client-key": key}}],
        }
        (tmp_path / "kubeconfig").write_text(json.dumps(config))
        api = KubernetesApi(tmp_path / "kubeconfig")
        with nullcontext() if connects else pytest.raises(NotDelivered):
            assert await api.call("PATCH", "/jobs", {}, labelSelector="a=b+c") == {"a": 1}
            assert server.requests[0][1].startswith(b"PATCH /jobs?labelSelector=a%3Db%2Bc ")
            assert b"application/merge-patch+json" in server.requests[0][1]
        await api.close()


async def request_of(folder: Path, user: dict[str, Any], **cluster: Any) -> list[str]:
    """Return the lines of a request that is made with this user of a kubeconfig."""
    async with scripted(OK, closes=True) as server:
        config = {
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": cluster | {"server": f"http://{server.address}"}}],
            "users": [{"name": "other", "user": {"as": "root"}}, {"name": "u", "user": user}],
        }
        (folder / "kubeconfig").write_text(json.dumps(config))
        api = KubernetesApi(folder / "kubeconfig")
        try:
            await api.call("GET", "/jobs")
        finally:
            await api.close()
        return server.requests[0][1].decode().splitlines()


def plugin(folder: Path, script: str, **fields: Any) -> dict[str, Any]:
    (folder / "plugin").write_text(f"#!/bin/sh\n{script}\n")
    (folder / "plugin").chmod(0o755)
    return {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "./plugin", **fields}}


async def test_requests_have_the_impersonated_identity(tmp_path: Path) -> None:
    user = {"token": "t", "as": "jobs", "as-uid": "7", "as-groups": ["a", "b"], "as-user-extra": {"x.io/y": ["1"]}}
    assert sorted(line for line in await request_of(tmp_path, user) if line.startswith("Impersonate")) == [
        "Impersonate-Extra-x.io%2Fy: 1",
        "Impersonate-Group: a",
        "Impersonate-Group: b",
        "Impersonate-Uid: 7",
        "Impersonate-User: jobs",
    ]


@pytest.mark.parametrize("provides", [False, True])
async def test_a_plugin_beside_the_file_learns_of_the_cluster_if_it_asks(tmp_path: Path, provides: bool) -> None:
    script = '''echo "$KUBERNETES_EXEC_INFO" > "$1"; echo "{\\"status\\": {\\"token\\": \\"$WORD\\"}}"'''
    fields = {"args": [str(tmp_path / "info")], "env": [{"name": "WORD", "value": "w"}], "provideClusterInfo": provides}
    (tmp_path / "ca.pem").write_text("CA")
    extensions = [{"name": "client.authentication.k8s.io/exec", "extension": {"audience": "a"}}]
    cluster = {"certificate-authority": "ca.pem", "extensions": extensions}
    assert "Authorization: Bearer w" in await request_of(tmp_path, plugin(tmp_path, script, **fields), **cluster)
    spec = json.loads((tmp_path / "info").read_text())["spec"]
    told = {name: value for name, value in spec.pop("cluster", {}).items() if name != "server"}
    assert spec == {"interactive": False}
    assert told == ({"certificate-authority-data": "Q0E=", "config": {"audience": "a"}} if provides else {})


@pytest.mark.parametrize(
    ("script", "message"), [("echo expired >&2; exit 3", "exited with 3: expired"), ("echo {}", "neither a token")]
)
async def test_a_failing_plugin_is_reported(tmp_path: Path, script: str, message: str) -> None:
    with pytest.raises(NotDelivered, match=message):
        await request_of(tmp_path, plugin(tmp_path, script))
