"""Start and stop the Raft process as a child of the node process."""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogClosed, LogHalted, LogStartError
from raftlog.ipc.client import LogClient
from raftlog.process import EXIT_UNSUPPORTED_VERSION, READY, START_FAILED

logger = logging.getLogger(__name__)

START_TIMEOUT_S: Final = 60.0
"""Time allowed for opening the log. It normally takes under a second, but can be slow on a busy disk."""
STOP_TIMEOUT_S: Final = 5.0
"""Time between closing the socket and killing the child: enough for one tick and its commit."""


async def start_raft_process(argv: Sequence[str], data_dir: Path, config: RaftConfig) -> LogClient:
    """Run `argv`, which must call `run_raft_process` for `data_dir`, and return a connected client.

    Closing the client stops the child, and `client.closed` completes when the child exits. The child logs to this
    process's standard error. Call this from a thread that lives as long as the node, because the kernel kills the child
    when that thread exits.

    Raises LogStartError with the child's reason if it does not start, LogClosed if it exits right afterwards, and
    LogHalted if it does either because of the cluster version.
    """
    process = await asyncio.create_subprocess_exec(
        *argv, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE
    )
    try:
        await _wait_ready(process)
        client = await LogClient.connect(data_dir, config)
    except (LogStartError, LogClosed):
        await _stop(process, timeout_s=STOP_TIMEOUT_S)  # it reported the reason and is exiting
        check_halted(process.returncode)
        raise
    except BaseException:
        await _stop(process)
        raise

    async def stop() -> str:
        end = await _stop(process, timeout_s=STOP_TIMEOUT_S)
        client.exit_code = process.returncode
        return end

    client.after_close(stop)
    client.process_id = process.pid
    return client


def check_halted(exit_code: int | None) -> None:
    """Raise LogHalted if the exit code of a Raft process says that it does not support the cluster version."""
    if exit_code == EXIT_UNSUPPORTED_VERSION:
        raise LogHalted("this release does not support the cluster version; its data is intact (see the message above)")


async def _wait_ready(process: asyncio.subprocess.Process) -> None:
    """Wait until the child reports that it is ready. Raises LogStartError."""
    assert process.stdout is not None
    try:
        async with asyncio.timeout(START_TIMEOUT_S):
            line = (await process.stdout.readline()).rstrip()
    except TimeoutError:
        raise LogStartError(f"the Raft process was not ready within {START_TIMEOUT_S:g} s") from None
    if line == READY:
        return
    if line.startswith(START_FAILED):
        raise LogStartError(line.removeprefix(START_FAILED).decode(errors="replace"))
    how = _described(await process.wait())
    raise LogStartError(f"the Raft process exited before it was ready ({how}); see its log for the cause")


async def _stop(process: asyncio.subprocess.Process, *, timeout_s: float = 0.0) -> str:
    """Wait up to `timeout_s` for the child to exit, then kill it. Return a description of its exit status."""
    try:
        async with asyncio.timeout(timeout_s):
            await process.wait()
    except TimeoutError:
        if process.returncode is None:
            logger.warning("the Raft process did not exit in time; killing it")
            process.kill()
        await process.wait()
    return _described(process.returncode or 0)


def _described(code: int) -> str:
    return f"exit code {code}" if code >= 0 else f"killed by {signal.Signals(-code).name}"
