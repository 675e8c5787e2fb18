"""A real child process of a task worker, and attempts for it."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from horae_sdk.tasks.attempts import Attempt
from horae_sdk.worker.processes import ProcessSlot, start_watchdog
from horae_sdk.worker.wear import WearLimits


@asynccontextmanager
async def child_slot(locator: str, **limits: int) -> AsyncIterator[ProcessSlot]:
    guard = await start_watchdog()
    slot = ProcessSlot(locator, guard, WearLimits(**limits))
    try:
        yield slot
    finally:
        await slot.close()
        guard.stdin.close()
        await guard.wait()


def attempt(slot: ProcessSlot, task: str, args: dict[str, Any] | None = None, **fields: Any) -> Attempt:
    run = {"run_id": "r", "fence_token": 1, "attempt": 1, "due_at": "2030-01-01T00:00:00Z", "job_name": task}
    limits = {"timeout_s": 60, "kill_grace_s": 60, "lease_s": 60, "holds_lock": False, "retries": 0, "max_retries": 3}
    return Attempt(run | limits | {"task": task, "args": args} | fields, slot, time.monotonic())
