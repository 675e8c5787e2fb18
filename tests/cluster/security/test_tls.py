"""TLS for the API and for Raft on a real cluster."""

import asyncio
import json
import re
import shutil
import socket
import ssl
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from horae.cli.main import main
from node.launcher.cluster import LocalCluster
from tests.support.certificates import Authority
from tests.support.cluster.conditions import POLL_EVERY_S

WAIT_S = 30.0
YEAR = timedelta(days=365)
CERTIFICATE_SETTINGS = ("tls-cert", "raft-tls-cert")


class Commands:
    """A runner for `horae` commands that trust the test CA."""

    def __init__(self, urls: dict[str, str], ca: Path) -> None:
        self.urls = urls
        self._ca = ca

    def __call__(self, *arguments: str, node: str = "n1") -> Any:
        done = self.run(*arguments, node=node)
        assert done.exit_code == 0, done.stderr
        return done.stdout

    def run(self, *arguments: str, node: str = "n1", trusting: bool = True) -> Result:
        variables = {"HORAE_URL": self.urls[node]} | ({"HORAE_CACERT": str(self._ca)} if trusting else {})
        with ThreadPoolExecutor() as pool:  # The command runs its own event loop.
            return pool.submit(CliRunner(env=variables).invoke, main, arguments).result()

    async def until(self, what: str, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(WAIT_S):
            while not await asyncio.to_thread(condition):  # noqa: ASYNC110  (there is no event to wait for)
                await asyncio.sleep(POLL_EVERY_S)


async def test_api_works_over_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("node")
    flags = ("--tls-cert", str(certificate), "--tls-key", str(key), "--tls-ca", str(authority.file), "--allow-commands")
    async with LocalCluster(tmp_path / "nodes", flags=flags, ca=authority.file) as cluster:
        horae = Commands(cluster.urls, authority.file)
        assert all(url.startswith("https://") for url in cluster.urls.values())

        untrusted = horae.run("cluster", "status", trusting=False)
        assert untrusted.exit_code == 3
        assert "certificate" in untrusted.stderr
        assert "HORAE_CACERT" in untrusted.stderr

        horae("job", "create", "--name", "says", "--schedule", "@every 1d", "--command", "sh -c 'echo $HORAE_RUN_ID'")
        run_id = json.loads(horae("job", "run", "says"))["run_id"]
        await horae.until("the run succeeds", lambda: json.loads(horae("run", "show", run_id))["state"] == "succeeded")
        for node in cluster.places:
            assert horae("run", "logs", run_id, node=node) == f"{run_id}\n", "the log was not fetched from its node"
            assert run_id in horae("run", "logs", "-f", run_id, node=node)
        leader = json.loads(horae("cluster", "status"))["leader"]
        other = next(name for name in cluster.places if name != leader)
        assert json.loads(horae("cluster", "drain", other, node=leader))["node"] == other

        (tmp_path / "token").write_text(json.loads(horae("token", "create", "workers", "--role", "worker"))["token"])
        cluster.start_worker("doubter", tmp_path / "token")
        cluster.start_worker("w1", tmp_path / "token", flags=("--tls-ca", str(authority.file)))
        await cluster.wait_ready("w1")
        await horae.until("a worker without the CA refuses", lambda: "--tls-ca" in cluster.log_tail("doubter"))


@pytest.mark.long
async def test_raft_works_over_tls_and_certificates_are_reloaded(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("node")
    files = ("--tls-cert", certificate, "--tls-key", key, "--tls-ca", authority.file)
    raft_files = ("--raft-tls-cert", certificate, "--raft-tls-key", key, "--raft-tls-ca", authority.file)
    flags = (*map(str, (*files, *raft_files)), "--allow-commands")
    async with LocalCluster(tmp_path / "nodes", learners=1, flags=flags, ca=authority.file) as cluster:
        horae = Commands(cluster.urls, authority.file)
        horae("job", "create", "--name", "says", "--schedule", "@every 1d", "--command", "sh -c 'echo $HORAE_RUN_ID'")
        leader = json.loads(horae("cluster", "status"))["leader"]
        await cluster.kill(leader)
        others = [name for name in cluster.running if name != leader]

        def runs() -> bool:
            return horae.run("job", "run", "says", node=others[0]).exit_code == 0

        await horae.until("a new leader is elected", runs)
        run_id = json.loads(horae("job", "run", "says", node=others[0]))["run_id"]
        await horae.until(
            "the run succeeds", lambda: json.loads(horae("run", "show", run_id, node=others[0]))["state"] == "succeeded"
        )
        for node in others:
            assert horae("run", "logs", run_id, node=node) == f"{run_id}\n"

        address = cluster.places[others[0]].http
        first = await asyncio.to_thread(server_certificate, address)
        assert re.search(r"WARNING.* raft-tls-cert \S*node.pem: .*expires", cluster.places[others[0]].log.read_text())
        for new, old in zip(authority.issue("renewed", good_for=YEAR), (certificate, key), strict=True):
            shutil.copy(new, old)
        await horae.until("the API presents the new certificate", lambda: server_certificate(address) != first)
        await horae.until(
            "both expiry times are exported",
            lambda: valid_for_a_year(address, authority.file) >= {*CERTIFICATE_SETTINGS},
        )
        reloaded = f"reloaded TLS files: {certificate}, {key}, {authority.file}"
        await horae.until(  # Each process checks the files on its own schedule, and any of them may dial n3 first.
            "every Raft process has reloaded", lambda: all(reloaded in cluster.log_tail(name, 1000) for name in others)
        )
        cluster.start(leader)
        await cluster.wait_ready(leader)
        raft = next(cluster.places[name].raft for name in others if not name.startswith("w"))
        await horae.until("the Raft process presents the new certificate", lambda: server_certificate(raft) != first)
        await cluster.kill("n3")  # the node with the smaller ID dials
        presented = await asyncio.to_thread(
            client_certificate, cluster.places["n3"].raft, certificate, key, authority.file
        )
        assert presented == certificate.read_text(), "outgoing connections use the old certificate"


def valid_for_a_year(address: str, ca: Path) -> set[str]:
    """Return the settings whose certificates are valid for about a year, according to the node's metrics."""
    context = ssl.create_default_context(cafile=ca)
    with urllib.request.urlopen(f"https://{address}/metrics", timeout=WAIT_S, context=context) as response:
        text = response.read().decode()
    found = re.findall(r'^horae_certificate_expiry_timestamp_seconds{setting="(.*)"} (.*)$', text, re.MULTILINE)
    return {name for name, expiry_s in found if float(expiry_s) > time.time() + YEAR.total_seconds() / 2}


def client_certificate(address: str, certificate: Path, key: Path, ca: Path) -> str:
    """Listen on a dead node's address and return the certificate of the first peer that connects."""
    host, port = address.split(":")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(certificate, key)
    with socket.create_server((host, int(port))) as listening:
        listening.settimeout(WAIT_S)
        plain, _ = listening.accept()
        with context.wrap_socket(plain, server_side=True) as connection:
            return ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True) or b"")


def server_certificate(address: str) -> str:
    host, port = address.split(":")
    return ssl.get_server_certificate((host, int(port)), timeout=WAIT_S)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (("--tls-cert", "/c.pem"), "tls-key: required when --tls-cert"),
        (("--tls-ca", "/c.pem"), "tls-ca: requires --tls-cert and --tls-key"),
        (("--tls-cert", "/none.pem", "--tls-key", "/none.key"), "tls-cert /none.pem: No such file"),
        (("--raft-tls-cert", "/c.pem", "--raft-tls-ca", "/a.pem"), "raft-tls-key: --raft-tls-cert, --raft-tls-key and"),
        (
            ("--raft-tls-cert", "/none.pem", "--raft-tls-key", "/none.key", "--raft-tls-ca", "/none.ca"),
            "raft-tls-cert /none.pem: No such file",
        ),
    ],
)
def test_invalid_tls_settings_are_rejected_at_startup(tmp_path: Path, flags: tuple[str, ...], message: str) -> None:
    (tmp_path / "secret").write_text("0123456789abcdef")
    places = ("--data-dir", str(tmp_path / "data"), "--node-id", "n1", "--peers", "n1=127.0.0.1:7101")
    done = CliRunner().invoke(main, ["serve", *places, "--cluster-secret-file", str(tmp_path / "secret"), *flags])
    assert done.exit_code == 2
    assert message in done.stderr
