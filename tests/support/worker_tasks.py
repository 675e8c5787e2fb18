"""The application that tests load in real child processes."""

import asyncio
import fcntl
import os
import signal
import subprocess
import sys
import time
from decimal import Decimal
from functools import cache
from pathlib import Path

from horae_sdk.tasks import Tasks

tasks = Tasks("children")


@tasks.task
def speak(text: str, times: int = 1, fails: bool = False) -> int:
    print(text * times)
    os.write(2, b"\xff from C\n")
    if fails:
        sys.exit(3)
    return os.getpid()


@tasks.task
def price(exact: Decimal, rough: float) -> str:
    return f"{exact} {rough}"


@tasks.task
async def loop_id(sleep_s: float = 0) -> int:
    await asyncio.sleep(sleep_s)
    return id(asyncio.get_running_loop())


@cache
def barrier(parties: int) -> asyncio.Barrier:
    return asyncio.Barrier(parties)


@tasks.task
async def meet(parties: int) -> int:
    await barrier(parties).wait()
    return os.getpid()


@tasks.task
def fork() -> list[int]:
    """Return the statuses of copies that exit, raise and return. Close the output too."""
    statuses = []
    for end in (lambda: sys.exit(7), [].pop, list):
        if not (pid := os.fork()):
            return end()
        statuses.append(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    sys.stdout.close()
    return statuses


@tasks.task
def crash() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


@tasks.task(max_retries=0)
def wait_for(path: str) -> None:
    try:
        print("waiting for", path)
        while not Path(path).exists():
            time.sleep(0.02)
    finally:
        print("cleaned up")


@tasks.task(max_concurrent=1, max_retries=0)
def hold(path: str) -> None:
    """Share a file lock with a subprocess, and ignore interruptions. A second copy fails."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with Path(path).open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        subprocess.run(["sh", "-c", "echo holding $0; sleep 100", path], stdin=file)


def is_held(path: Path) -> bool:
    """Return whether any process of `hold` is alive."""
    with path.open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
