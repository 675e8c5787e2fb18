"""The worker command, for `python -m horae_sdk` and for a framework's own command line."""

import asyncio
import os
import signal
from argparse import ArgumentParser
from collections.abc import Mapping, Sequence
from typing import Any

from horae_sdk.errors import BadArgument, ClientError
from horae_sdk.tasks.release import Release
from horae_sdk.tasks.supervisor import CONCURRENCY, GRACE_S, Supervisor, check_limits
from horae_sdk.worker.loading import load
from horae_sdk.worker.output import never_blocking
from horae_sdk.worker.processes import ProcessSlot, start_watchdog
from horae_sdk.worker.wear import GROWTH_MIB, WearLimits


def add_arguments(parser: ArgumentParser) -> None:
    """Add the options that `run` reads."""
    add = parser.add_argument
    add("--concurrency", type=int, default=CONCURRENCY, metavar="N", help="child processes (default: %(default)s)")
    grace = "time for running tasks to finish after SIGTERM (default: %(default)g)"
    add("--grace", type=float, default=GRACE_S, metavar="SECONDS", help=grace)
    add("--task", action="append", metavar="NAME", help="run only this task; can be repeated")
    growth = "replace a child that has grown this much since its first run; 0 for never (default: %(default)s)"
    add("--max-growth", type=int, default=GROWTH_MIB, metavar="MIB", help=growth)
    add("--max-runs", type=int, default=0, metavar="N", help="replace a child after this many runs (default: never)")


def run(locator: str, options: Mapping[str, Any]) -> None:
    """Work for the application at MODULE:NAME until SIGTERM or SIGINT. Raises ClientError."""
    if os.name != "posix":
        raise BadArgument("The worker command needs Linux or macOS. On Windows, use WSL or Tasks.lifespan.")
    check_limits(options["concurrency"], options["grace"])
    limits = WearLimits(growth_mib=options["max_growth"], runs=options["max_runs"])
    tasks = load(locator)
    release, names = Release(tasks.jobs, tasks.declared), options.get("task") or list(tasks.declared)
    if unknown := set(names) - tasks.declared.keys():
        raise BadArgument(f"--task: there is no task {min(unknown)}. Use one of {', '.join(sorted(tasks.declared))}.")
    with never_blocking(1), never_blocking(2):
        asyncio.run(_work(locator, release, names, options["concurrency"], options["grace"], limits))


async def _work(
    locator: str, release: Release, names: Sequence[str], concurrency: int, grace_s: float, limits: WearLimits
) -> None:
    guard = await start_watchdog()
    slots = [ProcessSlot(locator, guard, limits) for _ in range(concurrency)]
    supervisor = Supervisor(release, names, slots, grace_s)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, supervisor.stop)
    working, guarding = asyncio.create_task(supervisor.run()), asyncio.create_task(guard.wait())
    try:
        await asyncio.wait([working, guarding], return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            working.cancel()
            raise ClientError("The watchdog process was killed, so tasks cannot be stopped. Restart the worker.")
        working.result()
    finally:
        await asyncio.gather(*(slot.close() for slot in slots))
        assert guard.stdin is not None
        guard.stdin.close()
        await guarding
