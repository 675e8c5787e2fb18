"""Startup, startup failures and shutdown of a real Raft process."""

import asyncio
import json
import os
import signal
import socket
import stat
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import uvloop

from executor.process.linux import pidfd_open
from horae.server.raft_process import start_raft_process
from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogClosed, LogOverloaded, LogStartError, OutcomeUnknown
from raftlog.ipc import protocol
from raftlog.ipc.client import HUNG_S, LogClient
from raftlog.process import (
    EXIT_DONE,
    EXIT_FATAL,
    EXIT_START_FAILED,
    RaftProcessSettings,
    data_dir_locked,
    database_path,
)
from tests.support.ports import free_port
from tests.support.raftlog import ledger
from tests.support.raftlog.log_cluster import LogCluster

pytestmark = pytest.mark.cluster


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LogCluster]:
    """A running single-node cluster."""
    cluster = LogCluster(tmp_path, 1)
    await cluster.start()
    yield cluster
    await cluster.close()


async def test_a_read_that_times_out_names_a_hung_raft_process(cluster: LogCluster) -> None:
    client = cluster.clients["n1"]
    await client.read_index()  # A node that is still starting writes to its disk, which delays a signal.
    cluster.stop("n1")
    await asyncio.to_thread(os.waitid, os.P_PID, client.process_id, os.WSTOPPED | os.WNOWAIT)
    with pytest.raises(LogOverloaded, match="Raft process"):
        await client.read_index(timeout_s=HUNG_S + 0.5)
    cluster.resume("n1")
    assert await client.read_index() > 0


async def start(data_dir: Path, port: int | None = None, *, secret: bytes = ledger.SECRET) -> LogClient:
    peers = {"n1": f"127.0.0.1:{port or free_port()}"}
    return await start_raft_process(ledger.argv(data_dir, "n1", peers, secret=secret), data_dir, RaftConfig())


async def exit_code(argv: list[str]) -> tuple[int, str, str]:
    """Run a Raft process without a client. Return its exit code, standard output and standard error."""
    process = await asyncio.create_subprocess_exec(
        *argv, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    out, err = await process.communicate()
    assert process.returncode is not None
    return process.returncode, out.decode(), err.decode()


def argv(data_dir: Path, port: int | None = None) -> list[str]:
    return ledger.argv(data_dir, "n1", {"n1": f"127.0.0.1:{port or free_port()}"})


async def gone(process_id: int) -> None:
    """Wait for a process that is not our child to exit."""
    try:
        descriptor = pidfd_open(process_id)
    except ProcessLookupError:
        return
    ended = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_reader(descriptor, ended.set)
    try:
        async with asyncio.timeout(10):
            await ended.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)


class TestStart:
    async def test_each_start_keeps_the_state_and_increments_the_incarnation(self, tmp_path: Path) -> None:
        for life in (1, 2, 3):
            client = await start(tmp_path)
            assert client.incarnation == life
            assert await client.propose(b"command %d" % life) == b"%d" % life
            await client.close()

    async def test_files_are_accessible_only_to_their_owner(self, cluster: LogCluster) -> None:
        data_dir = cluster.data_dir("n1")
        assert stat.S_IMODE(data_dir.stat().st_mode) == 0o700
        assert stat.S_IMODE(protocol.socket_path(data_dir).stat().st_mode) == 0o600
        assert stat.S_IMODE((data_dir / "lock").stat().st_mode) == 0o600

    async def test_locked_data_directory_reports_its_holder(self, cluster: LogCluster) -> None:
        holder = cluster.clients["n1"].process_id
        with pytest.raises(LogStartError, match=f"in use by process {holder}"):
            await start(cluster.data_dir("n1"))
        assert await cluster.clients["n1"].propose(b"still there") == b"1"

    async def test_start_fails_if_the_address_is_in_use(self, tmp_path: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            port = taken.getsockname()[1]
            with pytest.raises(LogStartError, match=rf"listen .* 127\.0\.0\.1:{port}: Address already in use"):
                await start(tmp_path, port)

    async def test_start_fails_on_another_clusters_data(self, tmp_path: Path) -> None:
        await (await start(tmp_path)).close()
        with pytest.raises(LogStartError, match="cluster"):
            await start(tmp_path, secret=b"the secret of another cluster")

    async def test_start_fails_on_an_invalid_address(self, tmp_path: Path) -> None:
        with pytest.raises(LogStartError, match="host:port"):
            await start_raft_process(ledger.argv(tmp_path, "n1", {"n1": "nowhere"}), tmp_path, RaftConfig())

    async def test_start_fails_if_the_directory_cannot_be_created(self, tmp_path: Path) -> None:
        (tmp_path / "file").write_text("")
        with pytest.raises(LogStartError, match="file"):
            await start(tmp_path / "file" / "below")

    async def test_start_fails_on_a_corrupt_store(self, tmp_path: Path) -> None:
        database = database_path(tmp_path)
        database.mkdir(parents=True)
        (database / "data.mdb").write_bytes(b"not a database" * 1000)
        with pytest.raises(LogStartError, match="LMDB"):
            await start(tmp_path)

    async def test_early_exit_reports_the_exit_code(self, tmp_path: Path) -> None:
        with pytest.raises(LogStartError, match="code 7"):
            await start_raft_process([sys.executable, "-c", "raise SystemExit(7)"], tmp_path, RaftConfig())

    async def test_start_failure_is_logged_without_a_traceback(self, tmp_path: Path) -> None:
        with data_dir_locked(tmp_path):
            code, out, err = await exit_code(argv(tmp_path))
        assert code == EXIT_START_FAILED
        assert out == f"refused: the data directory {tmp_path} is in use by process {os.getpid()}\n"
        assert "failed to start" in err
        assert "Traceback" not in err

    async def test_long_data_directory_path_is_supported(self, tmp_path: Path) -> None:
        client = await start(tmp_path / ("d" * 120))
        assert await client.propose(b"x") == b"1"
        await client.close()

    def test_settings_repr_hides_the_secret(self) -> None:
        settings = RaftProcessSettings(
            data_dir=Path("d"),
            node="n1",
            listen="",
            peers={"n1": ""},
            keyring_id="c",
            secrets=[b"do not tell it 12"].copy,
        )
        assert "do not tell" not in repr(settings)


def test_client_works_on_uvloop(tmp_path: Path) -> None:
    async def live() -> None:
        client = await start(tmp_path)
        assert await asyncio.gather(*(client.propose(b"%d" % number) for number in range(100)))
        assert await client.read_index() >= 1
        LogCluster.signal_to(client, signal.SIGKILL)
        await client.closed
        await client.close()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(live())


class TestShutdown:
    async def test_closing_the_client_stops_the_process_cleanly(self, cluster: LogCluster) -> None:
        client = cluster.clients.pop("n1")
        await client.propose(b"x")
        assert client.process_id is not None
        await client.close()
        with pytest.raises(ProcessLookupError):
            os.kill(client.process_id, 0)
        assert not protocol.socket_path(cluster.data_dir("n1")).exists()

    async def test_termination_signals_are_ignored(self, cluster: LogCluster) -> None:
        client = cluster.clients["n1"]
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            cluster.signal_to(client, number)
        assert await client.propose(b"x") == b"1"
        assert not client.closed.done()

    async def test_client_detects_process_death(self, cluster: LogCluster) -> None:
        client = cluster.clients["n1"]
        cluster.signal_to(client, signal.SIGKILL)
        async with asyncio.timeout(10):
            assert "lost the connection" in await client.closed
        with pytest.raises(LogClosed):
            await client.propose(b"x")

    async def test_invariant_violation_exits_and_keeps_acknowledged_writes(
        self, capfd: pytest.CaptureFixture[str], tmp_path: Path
    ) -> None:
        client = await start(tmp_path)
        assert await client.propose(b"before") == b"1"
        with pytest.raises(OutcomeUnknown):
            await client.propose(ledger.POISON)
        await client.closed
        await client.close()
        err = capfd.readouterr().err
        assert "CRITICAL Raft process of n1 failed" in err
        assert "a broken invariant" in err
        kept = ledger.Ledger(tmp_path)
        assert kept.commands() == {b"before": 1}
        kept.close()

    async def test_process_dies_with_its_parent(self, tmp_path: Path) -> None:
        """This holds even if it is stopped and cannot see its socket close."""
        program = f"""
import asyncio, sys
sys.path[:0] = {[str(Path(ledger.__file__).parent)]!r}
import ledger
from horae.server.raft_process import start_raft_process
from raftlog.base.config import RaftConfig
from pathlib import Path
async def main():
    client = await start_raft_process({argv(tmp_path)!r}, Path({str(tmp_path)!r}), RaftConfig())
    print(client.process_id, flush=True)
    await client.closed
asyncio.run(main())
"""
        parent = await asyncio.create_subprocess_exec(sys.executable, "-c", program, stdout=asyncio.subprocess.PIPE)
        assert parent.stdout is not None
        child = int(await parent.stdout.readline())
        os.kill(child, signal.SIGSTOP)
        parent.kill()
        await parent.wait()
        await gone(child)

    async def test_frozen_process_is_killed(self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("horae.server.raft_process.CHECK_EVERY_S", 0.01)
        client = await start_raft_process(argv(tmp_path), tmp_path, RaftConfig())
        try:
            os.kill(client.process_id, signal.SIGSTOP)
            await asyncio.wait_for(asyncio.shield(client.closed), 30)
        finally:
            await client.close()
        assert client.exit_code == -signal.SIGKILL

    async def test_process_exits_cleanly_if_no_client_connects(self, tmp_path: Path) -> None:
        """This simulates a parent that dies before connecting, with a shortened timeout."""
        arguments = json.dumps({"data_dir": str(tmp_path), "node": "n1", "peers": {"n1": f"127.0.0.1:{free_port()}"}})
        program = f"""
import sys
sys.path[:0] = {[str(Path(ledger.__file__).parent)]!r}
import ledger, json
from raftlog.ipc import server
server.CLIENT_WAIT_S = 0.05
sys.argv = ["ledger", json.dumps(json.loads({arguments!r}) | {{"secret": ledger.SECRET.decode()}})]
sys.exit(ledger.main())
"""
        code, out, err = await exit_code([sys.executable, "-c", program])
        assert (code, out) == (EXIT_DONE, "ready\n")
        assert "no node process connected" in err

    async def test_state_machine_bug_at_startup_exits_as_fatal(self, tmp_path: Path) -> None:
        program = f"""
import sys
sys.path[:0] = {[str(Path(ledger.__file__).parent)]!r}
import ledger
def broken(environment):
    raise AssertionError("a bug")
ledger.LedgerApplier = broken
sys.argv = {argv(tmp_path)[1:]!r}
sys.exit(ledger.main())
"""
        code, out, err = await exit_code([sys.executable, "-c", program])
        assert (code, out) == (EXIT_FATAL, "")
        assert "a bug" in err


def test_data_directory_lock_is_released(tmp_path: Path) -> None:
    with data_dir_locked(tmp_path), pytest.raises(LogStartError), data_dir_locked(tmp_path):
        pass
    with data_dir_locked(tmp_path):
        assert (tmp_path / "lock").read_text() == f"{os.getpid()}\n"
