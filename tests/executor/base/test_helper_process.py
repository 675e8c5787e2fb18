"""Tests for starting and stopping helper processes."""

import asyncio
import os
import signal

import pytest

from executor.base.helper_process import CHANNEL, HelperProcess


async def output_of(process: HelperProcess) -> bytes:
    return await asyncio.get_running_loop().sock_recv(process.channel, 1024)


async def test_process_that_exits_within_the_grace_period_is_not_killed() -> None:
    process = HelperProcess(["sh", "-c", "read code; exit $code"], stdin=CHANNEL)
    process.channel.send(b"7\n")
    assert await process.stop(grace_s=30) == 7


async def test_process_that_ignores_sigterm_is_killed_and_reaped() -> None:
    process = HelperProcess(["sh", "-c", "trap '' TERM; echo ready; exec sleep 60"], stdout=CHANNEL)
    await output_of(process)
    process.terminate()
    assert await process.stop(grace_s=0.05) == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        os.kill(process.pid, 0)


async def test_systemd_variables_are_not_passed_on() -> None:
    environment = {"NOTIFY_SOCKET": "@systemd", "OTHER": "kept"}
    process = HelperProcess(["/bin/sh", "-c", "echo $NOTIFY_SOCKET$OTHER"], stdout=CHANNEL, environment=environment)
    assert await output_of(process) == b"kept\n"
    await process.stop()
