"""The live node supervisor records exits and restarts the node unless it should stay down."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from chaos.history.events import Outage
from chaos.live.cluster import LiveCluster
from chaos.live.node import RESTART_S, Exit, LiveNode
from chaos.live.plan import LivePlan
from node.base.clock import SystemClock
from node.launcher.process import NodePlace

WAITS = "import signal; signal.pause()"
FAILS = "raise SystemExit(3)"
WAIT_S = 10.0


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LiveNode]:
    created = node_of(tmp_path, WAITS)
    yield created
    await created.close()


def node_of(root: Path, source: str) -> LiveNode:
    place, command = NodePlace(root=root, name="n1"), [sys.executable, "-c", source]
    return LiveNode(place, command, environment={}, enter=None, now=SystemClock().monotonic)


async def until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(WAIT_S):
        while not holds():  # noqa: ASYNC110  (no event to wait for)
            await asyncio.sleep(0)


async def pid_of(node: LiveNode, *, other_than: int | None = None) -> int:
    await until(lambda: node.pid not in (None, other_than))
    assert node.pid is not None
    # Popen returns when exec closes its error pipe, which is before the kernel sets the new command line.
    await until(lambda: WAITS in words_of(node.pid))
    return node.pid


def words_of(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/cmdline").read_text().rstrip("\0").split("\0")


def status_of(pid: int) -> str:
    path = Path(f"/proc/{pid}/status")
    return path.read_text() if path.exists() else ""


@pytest.mark.slow
async def test_killed_node_restarts_and_records_an_outage(node: LiveNode) -> None:
    node.next_flags = ["--bootstrap"]
    node.up()
    first = await pid_of(node)
    assert words_of(first)[-1] == "--bootstrap"
    node.kill()
    second = await pid_of(node, other_than=first)
    assert words_of(second)[-1] == WAITS
    assert [(end.node, end.code) for end in node.exits] == [("n1", -9)]
    await until(lambda: bool(node.outages))
    [outage] = node.outages
    assert outage.kind == "down"
    assert outage.until_s - outage.from_s >= RESTART_S


@pytest.mark.slow
async def test_node_stays_down_until_it_is_started_again(node: LiveNode) -> None:
    node.up()
    first = await pid_of(node)
    node.wanted.clear()
    node.kill()
    assert await node.wait_down()
    assert node.pid is None
    node.up()
    assert await pid_of(node) != first


@pytest.mark.slow
async def test_pause_records_an_outage_and_stop_ends_the_process(node: LiveNode) -> None:
    node.up()
    pid = await pid_of(node)
    node.pause()
    await until(lambda: "T (stopped)" in status_of(pid))
    node.resume()
    assert [(one.kind, one.process) for one in node.outages] == [("paused", "both")]
    assert await node.stop()
    assert status_of(pid) == ""


@pytest.mark.slow
async def test_samples_report_resource_usage(node: LiveNode) -> None:
    node.up()
    await pid_of(node)
    await until(lambda: node.samples()[0].rss_bytes > 1_000_000)  # Wait for exec to replace the fork.
    [sample] = node.samples()
    assert (sample.node, sample.process, sample.threads) == ("n1", "node", 1)
    assert sample.descriptors >= 3


def test_exit_is_an_error_unless_a_fault_explains_it(tmp_path: Path) -> None:
    plan = LivePlan(seed=0, nodes=1, duration_s=0)
    cluster = LiveCluster(tmp_path, plan, monotonic=lambda: 100.0, progress=lambda line: None)
    node = node_of(tmp_path, FAILS)
    cluster.nodes["n1"] = node
    node.exits = [Exit(at_s=1.0, node="n1", code=0), Exit(at_s=2.0, node="n1", code=-9)]
    cluster.check_exits()
    assert cluster.errors == []
    cluster.expect_exit("n1", 5.0)
    node.exits.append(Exit(at_s=4.0, node="n1", code=1))
    cluster.check_exits()
    assert cluster.errors == []
    node.exits.append(Exit(at_s=6.0, node="n1", code=1))
    cluster.check_exits()
    cluster.check_exits()
    assert len(cluster.errors) == 1
    assert "n1" in cluster.errors[0] and "code 1" in cluster.errors[0]

    node.outages.append(Outage(node="n1", from_s=1.0, until_s=7.0, kind="paused", process="both"))
    node.outages.append(Outage(node="n1", from_s=7.0, until_s=12.0, kind="paused", process="log"))
    node.exits += [Exit(at_s=10.5, node="n1", code=2), Exit(at_s=11.5, node="n1", code=3)]
    cluster.check_exits()
    assert len(cluster.errors) == 2 and "code 3" in cluster.errors[1], "only a pause of the node process is excluded"


async def test_sample_skips_a_directory_that_the_node_deletes_meanwhile(
    node: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    (incoming := node.place.data_dir / "history/.incoming").mkdir(parents=True)
    (incoming.parent / "file").write_bytes(os.urandom(2**20))
    scandir = os.scandir

    def delete_and_scan(path: Any) -> Any:
        if path in (incoming, str(incoming)):
            incoming.rmdir()
        return scandir(path)

    node.up()
    await pid_of(node)
    monkeypatch.setattr(os, "scandir", delete_and_scan)
    assert node.samples()[0].disk_bytes >= 2**20
    assert not incoming.exists()
