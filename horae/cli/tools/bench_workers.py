"""Run many workers in one process, for `horae bench workers`. Each has its own connection, session and executors."""

import asyncio
import gc
import sys
from pathlib import Path

import uvloop

from horae.server.worker import open_worker
from horae.server.worker_channel import WorkerConnector
from horae.server.worker_settings import WorkerSettings
from node.base.config import GC_THRESHOLDS
from node.telemetry.log_format import set_up_logging

STARTS_PER_S = 50


async def run_workers(settings: WorkerSettings, prefix: str, count: int) -> None:
    """Run workers named PREFIX-1 and so on, until the process is killed."""
    connector = WorkerConnector(settings.read_token(), tls=None)

    async def run(node: str) -> None:
        async with open_worker(settings, node, connector) as worker:
            await worker.run()

    async with asyncio.TaskGroup() as group:
        for number in range(1, count + 1):
            group.create_task(run(f"{prefix}-{number}"))
            await asyncio.sleep(1 / STARTS_PER_S)
        gc.freeze()  # A collection would pause all workers for as long as it takes to traverse every one of them.


def main(join: str, token_file: str, prefix: str, count: str) -> None:
    set_up_logging(node=prefix, level="warning", log_format="text")
    gc.set_threshold(*GC_THRESHOLDS)
    settings = WorkerSettings(join=join, token_file=Path(token_file), allow_loopback=True)
    uvloop.run(run_workers(settings, prefix, int(count)))


if __name__ == "__main__":
    main(*sys.argv[1:])
