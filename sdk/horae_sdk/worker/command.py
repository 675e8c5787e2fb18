"""The worker command, for `python -m horae_sdk` and for a framework's own command line."""

import asyncio
import os
import signal
from argparse import ArgumentParser
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from horae_sdk.errors import BadArgument, ClientError
from horae_sdk.tasks.app import Tasks
from horae_sdk.tasks.in_process import InProcessWorker, Supervise
from horae_sdk.tasks.release import Release
from horae_sdk.tasks.supervisor import CONCURRENCY, GRACE_S, Supervisor, check_limits
from horae_sdk.worker.loading import load
from horae_sdk.worker.output import never_blocking
from horae_sdk.worker.processes import ProcessSlot, start_watchdog
from horae_sdk.worker.wear import GROWTH_MIB, WearLimits


def add_arguments(parser: ArgumentParser) -> None:
    """Add the options that `run` reads."""
    add = parser.add_argument
    add("--concurrency", type=int, default=CONCURRENCY, metavar="N", help="tasks at a time (default: %(default)s)")
    grace = "time for running tasks to finish after SIGTERM (default: %(default)g)"
    add("--grace", type=float, default=GRACE_S, metavar="SECONDS", help=grace)
    add("--task", action="append", metavar="NAME", help="run only this task; can be repeated")
    add("--queue", action="append", metavar="NAME", help="take runs only from this queue; can be repeated")
    shared = "run all tasks in this process, async ones on one event loop; a task can then be cancelled, but not killed"
    add("--shared-process", action="store_true", help=shared)
    growth = "replace a child that has grown this much since its first run; 0 for never (default: %(default)s)"
    add("--max-growth", type=int, default=GROWTH_MIB, metavar="MIB", help=growth)
    add("--max-runs", type=int, default=0, metavar="N", help="replace a child after this many runs (default: never)")


def run(locator: str, options: Mapping[str, Any]) -> None:
    """Work for the application at MODULE:NAME until SIGTERM or SIGINT. Raises ClientError."""
    if os.name != "posix":
        raise BadArgument("The worker command needs Linux or macOS. On Windows, use WSL or Tasks.lifespan.")
    queues = options.get("queue") or ()
    check_limits(options["concurrency"], options["grace"], queues)
    limits = WearLimits(growth_mib=options["max_growth"], runs=options["max_runs"])
    tasks = load(locator)
    release, names = Release(tasks.jobs, tasks.declared), options.get("task") or list(tasks.declared)
    if unknown := set(names) - tasks.declared.keys():
        raise BadArgument(f"--task: there is no task {min(unknown)}. Use one of {', '.join(sorted(tasks.declared))}.")
    with never_blocking(1), never_blocking(2):
        supervise = partial(Supervisor, release, names, grace_s=options["grace"], queues=queues)
        if options["shared_process"]:
            asyncio.run(_work_in_process(tasks, supervise, options["concurrency"]))
        else:
            asyncio.run(_work(locator, supervise, options["concurrency"], limits))


def _stop_on_signals(stop: Callable[[], None]) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop)


async def _work_in_process(tasks: Tasks, supervise: Supervise, concurrency: int) -> None:
    worker = InProcessWorker(supervise, tasks.declared, tasks.around_run, concurrency)
    _stop_on_signals(worker.stop)
    await worker.ended


async def _work(locator: str, supervise: Supervise, concurrency: int, limits: WearLimits) -> None:
    guard = await start_watchdog()
    slots = [ProcessSlot(locator, guard, limits) for _ in range(concurrency)]
    supervisor = supervise(slots)
    _stop_on_signals(supervisor.stop)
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
