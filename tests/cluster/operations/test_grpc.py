"""The real grpcurl against a real node with TLS and tokens, and a gRPC job that calls that node."""

import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from httpapi.grpc.schema import PROTO_FILE
from node.launcher.process import HORAE
from tests.support.certificates import Authority
from tests.support.horae.processes import POLL_S, WAIT_S, Node, free_address, node, read_until
from tests.support.programs import program

__all__ = ["node"]


def wait_until(holds: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + 2 * WAIT_S
    while not holds():
        assert time.monotonic() < deadline_s
        time.sleep(POLL_S)


@pytest.mark.long
def test_grpcurl(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    grpcurl, address, authority = program("grpcurl"), free_address(), Authority(tmp_path)
    certificate, key = authority.issue("n1")
    for name in [name for name in os.environ if name.startswith("GRPC_")]:
        monkeypatch.delenv(name)
    process = node.start(
        *("--grpc-listen", address, "--auth", "tokens", "--log-format", "json"),
        *("--tls-cert", str(certificate), "--tls-key", str(key), "--tls-ca", str(authority.file)),
    )
    read_until(process, "gRPC API listening")

    def run(*arguments: str, flags: tuple[str, ...] = (), ca: Path = authority.file) -> str:
        command = [grpcurl, "-cacert", str(ca), *flags, address, *arguments]
        return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60).stdout

    wait_until(lambda: '"SERVING"' in run("grpc.health.v1.Health/Check"))
    assert "horae.v1.Horae" in run("list").split()
    assert "Unauthenticated" in run("horae.v1.Horae/ListJobs")
    bootstrap = [*HORAE, "token", "bootstrap", "--cluster-secret-file", str(tmp_path / "secret")]
    token = subprocess.check_output(bootstrap, text=True).strip()

    def call(method: str, request: Any, *flags: str) -> str:
        flags += ("-H", f"authorization: Bearer {token}", "-d", json.dumps(request))
        return run(f"horae.v1.Horae/{method}", flags=flags)

    target = {"address": address, "rpc": "grpc.health.v1.Health/Check", "tls": {"ca_cert": authority.file.read_text()}}
    job = {"name": "probe", "run_at": "2099-01-01T00:00:00Z", "target": {"grpc": target}}
    rejected = call("CreateJob", {"job": job | {"target": {"grpc": target | {"rpc": "Check"}}}})
    assert "InvalidArgument" in rejected and '"field": "job.target.grpc.rpc"' in rejected
    grant = [*HORAE, "team", "set", "default", "--target-types", "grpc", "--server", f"https://{node.http}"]
    environment = os.environ | {"HORAE_TOKEN": token, "HORAE_CACERT": str(authority.file)}
    wait_until(lambda: subprocess.call(grant, env=environment) == 0)  # until the cluster is at version 3

    # A client that is generated from the file agrees with one that uses reflection.
    from_file = ("-import-path", str(PROTO_FILE.parent), "-proto", PROTO_FILE.name)
    created = {"job_id": json.loads(call("CreateJob", {"job": job}, *from_file))["jobId"]}
    assert call("GetJob", created, *from_file) == call("GetJob", created)
    started = {"run_id": json.loads(call("TriggerJob", created))["runId"]}
    assert '"state": "succeeded"' in call("FollowRunLog", started)
    assert json.loads(call("GetRunLog", started))["output"] == "ewogICJzdGF0dXMiOiAiU0VSVklORyIKfQo="  # SERVING

    host, port = address.split(":")
    with socket.create_connection((host, int(port))) as plain:
        plain.sendall(b"not a TLS handshake\r\n")
    renewed = Authority(tmp_path, "renewed")
    renewed.issue("n1")
    wait_until(lambda: "SERVING" in run("grpc.health.v1.Health/Check", ca=renewed.file))

    process.send_signal(signal.SIGTERM)
    log = process.communicate(timeout=WAIT_S)[1]
    assert process.returncode == 0
    assert [line for line in log.splitlines() if not line.startswith("{")] == []  # gRPC does not write to stderr
