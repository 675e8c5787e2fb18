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
