"""Entry point of the supervisor: `python -m executor.supervisor.main SETTINGS`, with its socket as standard input.

The process detaches from the node and forks. The child is the supervisor. The parent only waits for it, and then kills
what it left behind. Both must import everything at start-up: pip replaces the files of a running supervisor.
"""

import array  # noqa: F401  (socket.send_fds loads it on first use otherwise)
import asyncio
import contextlib
import encodings.idna  # noqa: F401  (loaded on first use otherwise)
import os
import signal
import socket
import sys

import msgspec
import uvloop

from executor.base import watchdog
from executor.base.interface import Unavailable
from executor.base.open_files import set_limit
from executor.supervisor.server import Supervisor
from executor.supervisor.settings import Settings

OPEN_FILES_MIN = 4096
"""A running command uses two descriptors, so the common soft limit of 1,024 is too low. Commands inherit this."""
CLEAN_UP_S = 60.0
"""How long the parent keeps trying if the container engine is unavailable."""
CLEAN_UP_DELAY_S = 0.5
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def main(argument: str) -> None:
    settings = msgspec.json.decode(argument, type=Settings)
    listener = socket.socket(fileno=os.dup(0))
    os.close(0)
    os.open(os.devnull, os.O_RDONLY)
    os.chdir("/")
    set_limit(max(settings.open_files, OPEN_FILES_MIN))
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)  # commands would inherit SIG_IGN
    if os.fork():
        return
    if supervisor := os.fork():
        listener.close()
        _, status = os.waitpid(supervisor, 0)
        uvloop.run(_clean_up(settings, has_crashed=status != 0))
    else:
        uvloop.run(_supervise(settings, listener))


async def _supervise(settings: Settings, listener: socket.socket) -> None:
    supervisor = Supervisor(settings)
    for number in STOP_SIGNALS:
        asyncio.get_running_loop().add_signal_handler(number, supervisor.on_stop_signal)
    with watchdog.watching(supervisor.on_stall):
        await supervisor.serve(listener)


async def _clean_up(settings: Settings, *, has_crashed: bool) -> None:
    """Kill everything that the supervisor started. After a crash, look twice: a start may have been in progress."""
    with contextlib.suppress(OSError):
        settings.socket.unlink()
    driver = settings.driver()
    end_s = asyncio.get_running_loop().time() + CLEAN_UP_S
    clean_passes = 0
    while asyncio.get_running_loop().time() < end_s:
        with contextlib.suppress(Unavailable):
            killed = await driver.kill(lambda origin: origin.supervisor == settings.owner.supervisor)
            clean_passes = 0 if killed else clean_passes + 1
        if not has_crashed or clean_passes == 2:
            break
        await asyncio.sleep(CLEAN_UP_DELAY_S)
    await driver.close()


if __name__ == "__main__":
    main(sys.argv[1])
