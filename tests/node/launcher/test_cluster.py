"""Tests for LocalCluster, using a stub of `horae serve` that has a child process."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from executor.process.linux import pidfd_open
from node.launcher.cluster import LocalCluster, NodeDied

STAND_IN = """
import http.server, os, signal, subprocess, sys
child = subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()"])
print("child", child.pid, sys.argv[1:], flush=True)
def leave(*_):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    child.kill()
    child.wait()
    os._exit(0)
signal.signal(signal.SIGTERM, leave)
class Ready(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
    def log_message(self, *_): pass
host, port = sys.argv[sys.argv.index("--http") + 1].split(":")
http.server.HTTPServer((host, int(port)), Ready).serve_forever()
"""

ORPHAN_MAKER = """
import subprocess, sys
from node.launcher.process import death_signal
child = subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()"], preexec_fn=death_signal())
print(child.pid, flush=True)
child.wait()
"""

pytestmark = pytest.mark.slow


def cluster_of(root: Path, size: int, source: str = STAND_IN) -> LocalCluster:
    return LocalCluster(root, size=size, program=(sys.executable, "-c", source))


def child_of(cluster: LocalCluster, name: str) -> int:
    return int(cluster.log_tail(name).split("child ")[-1].split()[0])


def lives(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except OSError:
        return False


async def test_context_manager_starts_and_kills_all_processes(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, size=2) as cluster:
        pids = [cluster.pid(name) for name in cluster.running] + [child_of(cluster, name) for name in cluster.running]
        assert cluster.running == ["n1", "n2"]
        assert all(lives(pid) for pid in pids)
    assert not any(lives(pid) for pid in pids)


async def test_only_the_first_start_bootstraps(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, size=1) as cluster:
        assert await cluster.stop("n1") < 5
        assert cluster.running == []
        cluster.start("n1")
        await cluster.wait_ready("n1")
        first, second = (line for line in cluster.log_tail("n1").splitlines() if line.startswith("child"))
    assert ("--bootstrap" in first, "--bootstrap" in second) == (True, False)
    assert f"--peers', 'n1={cluster.places['n1'].raft}'" in first


async def test_kill_terminates_the_process_group(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, size=1) as cluster:
        child = child_of(cluster, "n1")
        await cluster.kill("n1")
        assert not lives(child)


async def test_exited_node_is_reported_with_its_log(tmp_path: Path) -> None:
    async with cluster_of(tmp_path, size=1) as cluster:
        os.kill(cluster.pid("n1"), signal.SIGTERM)
        await cluster.stop("n1")
        with pytest.raises(NodeDied, match=r"n1 .* 0:\nchild"):
            cluster.check_alive("n1")


async def test_failed_start_is_reported_with_its_log(tmp_path: Path) -> None:
    with pytest.raises(NodeDied, match="no such disk"):
        async with cluster_of(tmp_path, 1, "raise SystemExit('no such disk')"):
            pass


def test_nodes_die_with_their_parent() -> None:
    parent = subprocess.Popen([sys.executable, "-c", ORPHAN_MAKER], stdout=subprocess.PIPE, text=True)
    assert parent.stdout is not None
    child = int(parent.stdout.readline())
    assert lives(child)
    descriptor = pidfd_open(child)
    with parent:
        parent.kill()
    ended, _, _ = select.select([descriptor], [], [], 5)
    os.close(descriptor)
    assert ended


async def test_a_learner_lists_the_members_and_itself_and_does_not_bootstrap(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, size=2, learners=2, program=(sys.executable, "-c", STAND_IN)) as cluster:
        for name, peers in (("n2", ("n1", "n2")), ("n4", ("n1", "n2", "n4"))):
            listed = ",".join(f"{peer}={cluster.places[peer].raft}" for peer in peers)
            assert f"'--peers', '{listed}'" in cluster.log_tail(name)
            assert f"'--node-id', '{name}'" in cluster.log_tail(name)
            assert ("--bootstrap" in cluster.log_tail(name)) == (name == "n2")


def test_log_of_a_node_that_never_started_is_empty(tmp_path: Path) -> None:
    assert LocalCluster(tmp_path, size=1, ports=(1, 2)).log_tail("n1") == ""
