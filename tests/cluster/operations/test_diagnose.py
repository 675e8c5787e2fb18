"""The diagnosis runbook and the sample Prometheus configuration, on real nodes with TLS and tokens."""

import json
import re
import shutil
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from horae_sdk import AsyncClient
from node.launcher.cluster import LocalCluster
from node.launcher.ports import PortBlock
from tests.support import manual
from tests.support.certificates import GOOD_FOR, Authority
from tests.support.cluster import docs_shell
from tests.support.cluster.conditions import until
from tests.support.marks import long_cases
from tests.support.paths import ROOT
from tests.support.programs import program, running

WAIT_S = 60.0


def shell_blocks(page: str) -> list[str]:
    return [text for kind, text in manual.BLOCKS.findall((ROOT / page).read_text()) if kind == "sh"]


def tls_flags(authority: Authority, name: str) -> list[str]:
    certificate, key = authority.issue(name, good_for=100 * GOOD_FOR)
    files = {"cert": certificate, "key": key, "ca": authority.file}
    return [f"--{kind}tls-{part}={path}" for kind in ("", "raft-") for part, path in files.items()]


class Operator:
    """A shell with the cluster's addresses, CA and a token."""

    def __init__(self, cluster: LocalCluster, folder: Path, ca: Path) -> None:
        self.folder, self.url = folder, ",".join(cluster.urls.values())
        self.variables = {"HORAE_CACERT": str(ca)}

    async def run(self, script: str, **variables: str) -> tuple[int, str]:
        """Return the script's exit code and output."""
        output = await docs_shell.run(f'{script}\nprintf "\\n$?"', self.folder, self.url, **self.variables | variables)
        text, _, code = output.rpartition("\n")
        return int(code), text

    async def until(self, script: str, code: int, pattern: str = "") -> str:
        """Repeat a script until it exits with `code` and prints `pattern`."""
        seen: list[tuple[int, str]] = []

        async def poll() -> bool:
            seen.append(await self.run(script))
            return seen[-1][0] == code and re.search(pattern, seen[-1][1]) is not None

        try:
            await until(f"{script} exits with {code} and prints {pattern}", poll, WAIT_S)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{seen[-1][1]}") from None
        return seen[-1][1]


def prometheus_config(folder: Path, cluster: LocalCluster, ca: Path) -> Path:
    """Copy the sample configuration, with the cluster's addresses and the TLS lines, and with short waits."""
    text = re.sub(r"# (scheme|tls_config):", r"\1:", (ROOT / "deploy/prometheus.yml").read_text())
    for number, place in enumerate(cluster.places.values(), 1):
        text = text.replace(f"10.0.0.{number}:8101", place.http)
    text = re.sub(r', "10\.0\.0\.\d:8101"', "", text)
    rules = (ROOT / "deploy/prometheus-rules.yml").read_text()
    (folder / "prometheus-rules.yml").write_text(re.sub(r"for: ([15]m|30s)", "for: 1s", rules))
    text += "global: {evaluation_interval: 1s}\n"
    (folder / "prometheus.yml").write_text(text.replace("ca.pem", str(ca)).replace("10s", "1s"))
    return folder / "prometheus.yml"


def query_is(address: str, query: str, expected: str) -> Callable[[], Awaitable[bool]]:
    async def poll() -> bool:
        with suppress(aiohttp.ClientError):
            async with aiohttp.request("GET", f"http://{address}/api/v1/query", params={"query": query}) as response:
                result: Any = (await response.json())["data"]["result"]
                return [item["value"][1] for item in result] == [expected]
        return False

    return poll


@pytest.mark.parametrize("size", [1, *long_cases(3)])
async def test_prometheus_alerts_on_findings_and_on_the_first_incident(tmp_path: Path, size: int) -> None:
    prometheus, authority, ports = program("prometheus"), Authority(tmp_path), PortBlock(1)
    flags = ["--auth=tokens", *tls_flags(authority, "node")]
    async with LocalCluster(tmp_path, size=size, flags=flags, ca=authority.file) as cluster:
        operator = Operator(cluster, tmp_path, authority.file)
        login = "export HORAE_TOKEN=$(horae token bootstrap --cluster-secret-file secret)\n"
        assert await operator.run(login + shell_blocks("deploy/README.md")[-1]) == (0, "")
        assert (tmp_path / "horae.token").stat().st_mode & 0o077 == 0
        address, config = f"127.0.0.1:{ports.ports[0]}", prometheus_config(tmp_path, cluster, authority.file)
        storage = f"--storage.tsdb.path={tmp_path / 'tsdb'}"
        with running(prometheus, f"--config.file={config}", f"--web.listen-address={address}", storage):
            await until("a scrape succeeds", query_is(address, 'min(horae_raft_quorum{job="horae"})', "1"), WAIT_S)

            async def fires(alert: str, labels: str, count: str = "1") -> None:
                query = f'count(ALERTS{{alertname="{alert}", alertstate="firing", {labels}}}) or vector(0)'
                await until(f"{query} is {count}", query_is(address, query, count), WAIT_S)

            token = (await operator.run("horae token bootstrap --cluster-secret-file secret"))[1].strip()
            tls = ssl.create_default_context(cafile=authority.file)
            async with AsyncClient(operator.url, token=token, tls=tls) as client:
                job: Any = {"run_in": 1, "target": {"type": "noop"}, "run_on": {"host": "gone"}}
                await client.create_job(job | {"name": "waits", "misfire_policy": "run_once"})
                frequent = {"run_in": None, "schedule": "@every 1s", "misfire_grace_s": 1}
                await client.create_job(job | frequent | {"name": "missed"})
                broken = {"type": "http", "url": f"http://{address}/missing"}
                await client.create_job(job | {"name": "dies", "target": broken, "run_on": {}, "max_retries": 0})
            await fires("HoraeRunsDead", 'team="default"')
            await fires("HoraeTicksMissed", 'reason="misfire"')
            await fires("HoraeWarning", 'code="runs_unplaceable"')
            if size > 1:
                await cluster.kill("n3")
                await fires("HoraeError", 'code="member_down", node="n3"')
                await cluster.kill("n2")
                await fires("HoraeNoLeader", 'severity="critical"')
                await fires("HoraeError", 'code!=""', "0")
                cluster.start("n2", "n3")
                await fires("HoraeNoLeader", 'severity="critical"', "0")
                await fires("HoraeError", 'code!=""', "0")
    ports.release()


@pytest.mark.long
async def test_diagnose_runbook(tmp_path: Path) -> None:
    doctor, status, logs = shell_blocks("docs/runbooks/diagnose.md")
    authority = Authority(tmp_path)
    flags = ["--auth=tokens", "--allow-commands", *tls_flags(authority, "node")]
    cluster = LocalCluster(tmp_path, flags=flags, ca=authority.file)
    try:
        cluster.start("n1", "n2")
        cluster.start("n3", flags=["--tag=name=n3"])
        await cluster.wait_ready(*cluster.places)
        operator = Operator(cluster, tmp_path, authority.file)
        assert "HORAE_TOKEN" in await operator.until(doctor, 1, r"error: server_unavailable")
        operator.variables["HORAE_TOKEN"] = (await operator.run("horae token bootstrap --cluster-secret-file secret"))[
            1
        ]
        create = "horae job create --name talks --schedule @yearly --tz UTC --run-on name=n3 --command 'echo hello'"
        code, output = await operator.run(f"horae team set default --target-types command && {create}")
        assert code == 0, output
        operator.variables["RUN_ID"] = json.loads((await operator.run("horae job run talks"))[1])["run_id"]
        await operator.until('horae run logs -f "$RUN_ID"', 0, "hello")
        await operator.until(doctor, 0, "healthy")

        await cluster.kill("n3")
        assert "n3" in await operator.until(logs, 1)
        shutil.rmtree(cluster.places["n3"].data_dir)
        cluster.start("n3")
        await cluster.wait_ready("n3")
        await operator.until(logs, 1, "no longer on node n3")
        await operator.until(doctor, 0, r"(?s)no_matching_node.*default/talks.*name=n3")

        await cluster.kill("n2", "n3")
        cluster.start("n2", flags=tls_flags(Authority(tmp_path, "other"), "stranger"))
        output = await operator.until(doctor, 3, r"Node n2 is down.*\n?.*\n?.*certificate")
        assert re.search(r"Node n1 has no quorum. It reaches 1 of 3 members \(n1\)", output), output
        operator.url = cluster.urls["n1"]
        output = await operator.until(status, 3, "No quorum")
        assert re.findall(r"^(n\d) +follower +(\w+) +(\w+)", output, re.MULTILINE) == [
            ("n1", "yes", "yes"),
            ("n2", "unknown", "no"),
            ("n3", "unknown", "no"),
        ]
    finally:
        await cluster.close()
