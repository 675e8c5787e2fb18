"""Tests for the start-up, shutdown and restart of a node process."""

import os
import select
import signal
import socket
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from executor.process.linux import pidfd_open
from horae.server.execution import StartError
from horae.server.serve import _check_not_nested
from tests.support.horae.processes import WAIT_S, Node, child_of, children_of, read_until

pytestmark = pytest.mark.cluster


def ended(process: subprocess.Popen[str]) -> tuple[int, list[str]]:
    """Wait for the process and return its exit code and unread stderr lines."""
    _, text = process.communicate(timeout=WAIT_S)
    return process.returncode, text.splitlines()


def is_raft_process(process_id: int) -> bool:
    try:
        return b"horae.server.raft_process" in Path(f"/proc/{process_id}/cmdline").read_bytes()
    except OSError:
        return False


def imports_already(process_id: int) -> bool:
    """Return True once the interpreter has installed its signal handlers and is importing Horae's modules."""
    return "/lmdb/" in Path(f"/proc/{process_id}/maps").read_text()


@pytest.mark.parametrize("which", ["http", "raft"])
def test_port_in_use_is_reported_in_one_line(node: Node, which: str) -> None:
    with closing(socket.create_server(("127.0.0.1", 0))) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        setattr(node, which, address)
        code, lines = ended(node.start("--log-level", "error"))
    assert code == 1
    assert address in lines[-1] and "cannot listen" in lines[-1] and "in use" in lines[-1]
    assert "Traceback" not in "\n".join(lines)


def test_missing_secret_file_exits_with_2(node: Node) -> None:
    code, lines = ended(node.start("--cluster-secret-file", "/nowhere/secret"))
    assert code == 2
    assert "cluster secret file /nowhere/secret: No such file" in lines[-1]


def test_data_directory_of_another_cluster_is_rejected(node: Node) -> None:
    process = node.start_up()
    process.send_signal(signal.SIGTERM)
    assert ended(process)[0] == 0
    other = node.directory / "other"
    other.write_text("y" * 32)
    code, lines = ended(node.start("--cluster-secret-file", str(other)))
    assert code == 1
    assert "cluster" in lines[-1]
    assert not any("killed" in line for line in lines), "the Raft process must exit on its own"


def test_sigterm_to_both_processes_during_start_up_exits_cleanly(node: Node) -> None:
    """A supervisor signals both processes at once, possibly while the child is still importing."""
    process = node.start()
    while not (raft_processes := [child for child in children_of(process) if is_raft_process(child)]):
        os.sched_yield()
    process.send_signal(signal.SIGTERM)
    with suppress(ProcessLookupError):  # On a busy machine, the node can end its child before this line runs.
        os.kill(raft_processes[0], signal.SIGTERM)
    assert ended(process) == (0, [])


def test_ctrl_c_during_raft_process_start_up_exits_silently(node: Node) -> None:
    """Ctrl-C reaches the whole process group, including a child that has only just started."""
    process = node.start("--log-level", "warning")
    while not any(is_raft_process(child) and imports_already(child) for child in children_of(process)):
        os.sched_yield()
    os.killpg(process.pid, signal.SIGINT)
    assert ended(process) == (0, [])


CTRL_C_AT_AN_IMPORT = """
import os, signal, sys

class CtrlC:
    def find_spec(self, name, *_):
        if name == sys.argv[1]:
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, CtrlC())
from horae.cli.main import main
main(["dev"])
"""


@pytest.mark.parametrize(
    "imported", ["click", "horae.cli.commands.dev", "horae.cli.commands.serve", "horae.server.serve", "aiohttp"]
)
def test_ctrl_c_while_a_command_is_imported_shows_no_traceback(imported: str, tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", CTRL_C_AT_AN_IMPORT, imported],
        env=os.environ | {"HORAE_DATA_DIR": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )
    assert done.returncode in (1, -signal.SIGINT)
    assert done.stderr.strip() in ("", "Aborted!")


def test_acknowledged_writes_survive_sigterm_and_sigkill(node: Node) -> None:
    process = node.start_up()
    body = {"name": "a", "schedule": "0 2 * * *", "tz": "UTC", "target": {"type": "noop"}}
    job_id = node.call("POST", "/v1/jobs", body)["job_id"]
    process.send_signal(signal.SIGTERM)
    assert ended(process)[0] == 0
    process = node.start_up()
    assert node.call("GET", f"/v1/jobs/{job_id}")["name"] == "a"
    second = node.call("POST", "/v1/jobs", body | {"name": "b"})["job_id"]
    raft_process = pidfd_open(child_of(process))
    try:
        process.kill()
        assert select.select([raft_process], [], [], WAIT_S)[0], "the Raft process outlived its node"
    finally:
        os.close(raft_process)
    ended(process)
    node.start_up()
    assert node.call("GET", f"/v1/jobs/{second}")["name"] == "b"


def test_node_exits_if_the_raft_process_dies(node: Node) -> None:
    process = node.start_up()
    os.kill(child_of(process), signal.SIGKILL)
    code, lines = ended(process)
    assert code == 1
    assert any("the Raft process exited" in line for line in lines)


def test_access_log_records_valid_and_malformed_requests(node: Node) -> None:
    process = node.start_up("--access-log", "--allow-link-local")
    host, port = node.http.split(":")
    with socket.create_connection((host, int(port)), timeout=WAIT_S) as raw:
        raw.sendall(b"nonsense\r\n\r\n")
        assert b"Content-Type: application/problem+json" in b"".join(iter(lambda: raw.recv(4096), b""))
    read_until(process, "malformed HTTP request")
    body = {
        "name": "a",
        "schedule": "0 2 * * *",
        "tz": "UTC",
        "target": {"type": "http", "url": "http://169.254.169.254/"},
    }
    # A dry run shows that the flag reaches validation, and creates no job that could call the address.
    tried = node.call("POST", "/v1/changes:validate", {"changes": [{"operation": "create_job", "body": body}]})
    assert "problem" not in tried["results"][0]
    read_until(process, "method=POST path=/v1/changes:validate status=200")
    process.send_signal(signal.SIGTERM)
    code, lines = ended(process)
    assert code == 0
    assert "Traceback" not in "\n".join(lines)


def test_no_cluster_is_founded_below_a_restored_directory(tmp_path: Path) -> None:
    (tmp_path / "db").mkdir()
    (tmp_path / "db" / "data.mdb").touch()
    with pytest.raises(StartError, match="parent is a Horae data directory"):
        _check_not_nested(tmp_path / "data")
    (tmp_path / "data" / "db").mkdir(parents=True)
    _check_not_nested(tmp_path / "data")
