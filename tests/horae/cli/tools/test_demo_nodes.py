"""Tests for the demo's process supervision, using idle processes in place of nodes."""

import asyncio
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from executor.process.linux import pidfd_open
from horae.cli.tools import demo_nodes
from horae.cli.tools.demo_nodes import DemoNodes
from node.launcher.ports import PORT_FIRST, PORT_LAST
from tests.support.ports import free_port

WAITS = [sys.executable, "-c", "import signal; print('here', flush=True); signal.pause()"]


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


class Notes(asyncio.Queue[str]):
    async def next(self) -> str:
        return await asyncio.wait_for(self.get(), 10)


@pytest.fixture
def notes() -> Notes:
    return Notes()


@pytest.fixture
async def nodes(tmp_path: Path, notes: Notes, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[DemoNodes]:
    monkeypatch.setattr(demo_nodes, "RESTART_AFTER_S", 0.01)
    nodes = DemoNodes(tmp_path, notes.put_nowait, program=WAITS)
    nodes.start()
    yield nodes
    await nodes.stop()


@pytest.mark.cluster
async def test_killed_node_is_restarted(nodes: DemoNodes, notes: Notes) -> None:
    victim = nodes.nodes[1]
    first_pid = victim.pid
    assert first_pid is not None
    os.kill(first_pid, signal.SIGKILL)
    assert await notes.next() == f"n2 (pid {first_pid}) killed by SIGKILL; restarting in 0.01 s"
    assert await notes.next() == f"n2 restarted with pid {victim.pid}"
    assert victim.pid not in (None, first_pid)
    assert victim.exit_status == ""
    assert nodes.exited() is None


@pytest.mark.cluster
async def test_exited_node_is_reported_with_its_log(tmp_path: Path, notes: Notes) -> None:
    fails = [sys.executable, "-c", "import sys; sys.exit('cannot bind')"]
    nodes = DemoNodes(tmp_path, notes.put_nowait, program=fails)
    nodes.start()
    await notes.next()
    exited = nodes.exited()
    assert exited is not None
    assert exited.exit_status == "exited with code 1"
    assert exited.log_tail() == "cannot bind"
    await nodes.stop()


@pytest.mark.cluster
async def test_stop_kills_all_nodes(nodes: DemoNodes) -> None:
    pids = [node.pid for node in nodes.nodes if node.pid is not None]
    assert [is_alive(pid) for pid in pids] == [True, True, True]
    await nodes.stop()
    assert [is_alive(pid) for pid in pids] == [False, False, False]


@pytest.mark.cluster
@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="PR_SET_PDEATHSIG is Linux-only")
def test_nodes_die_when_the_demo_is_killed(tmp_path: Path) -> None:
    script = (
        "import asyncio, sys\nfrom pathlib import Path\nfrom horae.cli.tools.demo_nodes import DemoNodes\n"
        "async def main():\n"
        f"    nodes = DemoNodes(directory=Path({str(tmp_path)!r}), on_change=print, program={WAITS!r})\n"
        "    nodes.start()\n"
        "    print(*(one.pid for one in nodes.nodes), flush=True)\n"
        "    await asyncio.Event().wait()\n"
        "asyncio.run(main())"
    )
    with subprocess.Popen([sys.executable, "-c", script], stdout=subprocess.PIPE, text=True) as demo:
        assert demo.stdout is not None
        pids = [int(text) for text in demo.stdout.readline().split()]
        descriptors = [pidfd_open(pid) for pid in pids]
        demo.kill()
        demo.wait()
    for descriptor in descriptors:
        ended, _, _ = select.select([descriptor], [], [], 10)
        assert ended, "a node outlived the demo"
        os.close(descriptor)
    assert len(pids) == 3


async def test_preferred_ports_are_used_unless_one_is_taken(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    preferred = [free_port() for _ in range(6)]
    monkeypatch.setattr(demo_nodes, "PORTS", preferred)
    assert DemoNodes(tmp_path, print).addresses == ",".join(f"http://127.0.0.1:{port}" for port in preferred[::2])
    with socket.create_server(("127.0.0.1", preferred[3])):
        nodes = DemoNodes(tmp_path, print)
    await nodes.stop()
    ports = {int(address.partition(":")[2]) for one in nodes.nodes for address in (one.place.http, one.place.raft)}
    assert len(ports - set(preferred)) == 6
    assert all(PORT_FIRST <= port <= PORT_LAST for port in ports)


@pytest.mark.cluster
async def test_nodes_ignore_the_settings_of_a_real_cluster(
    tmp_path: Path, notes: Notes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HORAE_BACKUP_STORE", "s3://production")
    nodes = DemoNodes(tmp_path, notes.put_nowait, program=["sh", "-c", "echo ${HORAE_BACKUP_STORE-unset}"])
    nodes.start()
    await nodes.nodes[0].wait()
    await nodes.stop()
    assert nodes.nodes[0].log_tail() == "unset"
