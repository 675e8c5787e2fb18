"""A process that kills the worker's children at their deadlines, even if the supervisor is frozen, and when it dies.

Each input line is `GROUP DEADLINE`, with a time on the monotonic clock, or `GROUP` to forget that process group. The
file runs as a script and imports only the standard library.

PR_SET_PDEATHSIG would not do, because it exists only on Linux and spares the child's subprocesses.
"""

import math
import os
import select
import signal
import time
from contextlib import suppress


def kill_group(group: int) -> None:
    """Kill a child and the processes that it has started."""
    with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a group of zombies.
        os.killpg(group, signal.SIGKILL)


def main() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # systemd sends it to every process of a service.
    deadlines: dict[int, float] = {}
    rest = b""
    while True:
        wait_s = min(deadlines.values(), default=math.inf) - time.monotonic()
        if not select.select([0], [], [], None if wait_s == math.inf else max(wait_s, 0))[0]:
            kill_group(overdue := min(deadlines, key=deadlines.__getitem__))
            del deadlines[overdue]
            continue
        if not (data := os.read(0, 4096)):
            break
        *lines, rest = (rest + data).split(b"\n")
        for group, *deadline in map(bytes.split, lines):
            if deadline:
                deadlines[int(group)] = float(deadline[0])
            else:
                deadlines.pop(int(group), None)
    for orphan in deadlines:
        kill_group(orphan)


if __name__ == "__main__":
    main()
