"""Share the event loop between request handlers and the node's own loops.

asyncio runs every ready task before it polls again, so 500 requests of 20 ms each would stall lease renewal for ten
seconds. Handlers therefore run in time slices. Each step of a handler (the code between two suspensions) is timed and
charged to its tenant. Once a slice is spent, further steps wait, and the tenant that has used the least goes first.

A task that a step creates, as with `gather` or a `TaskGroup`, runs in the slices of the same tenant until it ends.
"""

import asyncio
import types
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Any

from executor.base import watchdog
from httpapi.formats.problem import Interrupted
from node.interface.shared_limit import TENANT, Tenant

SLICE_S = 0.02
"""Handler time per loop iteration. The last step may overrun it, up to the watchdog's limit."""
PENALTY_MAX_S = 0.5
"""If a handler blocks for longer than a slice, its tenant is paused for the same time, up to this limit, or for as
long as the watchdog requires.
"""
WAKEUPS_MAX = 128
"""Maximum waiting handlers woken per slice. Any that the slice has no time for keep their place in the queue."""


@dataclass(slots=True)
class _Account:
    used_s: float = 0.0
    is_suspended: bool = False
    waiters: deque[asyncio.Event] = field(default_factory=deque)


class TimeSlices:
    """A fair queue for the CPU time of one event loop. `clock` times the steps in seconds (default: the loop's).

    Without `covers_tasks`, the tasks that a step creates are the node's own, and never wait for a tenant's turn.
    """

    def __init__(self, clock: Callable[[], float] | None = None, *, covers_tasks: bool = True) -> None:
        self._clock = clock
        self._task_factory = self._create_task if covers_tasks else None
        self._accounts: dict[Tenant, _Account] = {}
        self._spent_s = 0.0
        self._is_contended = False
        self._is_scheduled = False

    @types.coroutine
    def run[T](self, work: Awaitable[T]) -> Generator[Any, None, T]:
        """Await `work`, charging its CPU time and that of its tasks to the current tenant.

        Raises Interrupted if a step stalls. So does a task whose step stalls.
        """
        loop = asyncio.get_running_loop()
        tenant, steps, clock = TENANT.get(), work.__await__(), self._clock or loop.time
        error: BaseException | None = None
        while True:
            if error is None and self._must_wait(tenant):
                try:
                    yield from self._wait(tenant).__await__()
                except asyncio.CancelledError as cancelled:
                    error = cancelled
            started_s = clock()
            # A context variable would also reach the callbacks that a step schedules, many of which serve all tenants.
            loop.set_task_factory(self._task_factory)
            try:
                awaited = watchdog.call(tenant.name, None, steps.send if error is None else steps.throw, error)
            except StopIteration as stop:
                result: T = stop.value
                return result
            except watchdog.Stalled:
                raise Interrupted from None
            finally:
                error = None
                loop.set_task_factory(None)
                self._charge(tenant, clock() - started_s)
            try:
                yield awaited
            except (Exception, asyncio.CancelledError) as thrown:
                error = thrown

    def _create_task[T](
        self, loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, T], /, **options: Any
    ) -> asyncio.Task[T]:
        async def in_slices() -> T:
            try:
                return await self.run(work)
            except Interrupted:  # The watchdog has logged it. An exception that nobody retrieves would stop the node.
                task.add_done_callback(asyncio.Task.exception)
                raise

        task = asyncio.Task(in_slices(), loop=loop, **options)
        task.add_done_callback(lambda _: work.close())  # The task may be cancelled before it has started the work.
        return task

    def _account(self, tenant: Tenant) -> _Account:
        return self._accounts.get(tenant) or self._accounts.setdefault(tenant, _Account())

    def _must_wait(self, tenant: Tenant) -> bool:
        account = self._accounts.get(tenant)
        return self._is_contended or self._spent_s >= SLICE_S or (account is not None and account.is_suspended)

    async def _wait(self, tenant: Tenant) -> None:
        account, woken = self._account(tenant), asyncio.Event()
        account.waiters.append(woken)
        try:
            while True:
                self._schedule()
                await woken.wait()
                if self._spent_s < SLICE_S and not account.is_suspended:
                    return
                woken.clear()
        finally:
            account.waiters.remove(woken)

    def _charge(self, tenant: Tenant, seconds: float) -> None:
        account = self._account(tenant)
        account.used_s += seconds
        self._spent_s += seconds
        if seconds > SLICE_S:
            account.is_suspended = True
            pause_s = max(min(seconds, PENALTY_MAX_S), watchdog.pause_s(tenant.name))
            asyncio.get_running_loop().call_later(pause_s, self._resume, account)
        self._schedule()

    def _resume(self, account: _Account) -> None:
        account.is_suspended = False
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._start_slice)

    def _start_slice(self) -> None:
        self._is_scheduled, self._spent_s = False, 0.0
        self._accounts = {
            tenant: account for tenant, account in self._accounts.items() if account.waiters or account.is_suspended
        }
        ready = sorted(
            (account for account in self._accounts.values() if not account.is_suspended),
            key=lambda account: account.used_s,
        )
        self._is_contended = bool(ready)
        # Usage is relative to the least-served tenant, so that a newcomer starts level with it.
        least_s = ready[0].used_s if ready else 0.0
        for account in ready:
            account.used_s -= least_s
        for woken in islice(chain.from_iterable(account.waiters for account in ready), WAKEUPS_MAX):
            woken.set()
