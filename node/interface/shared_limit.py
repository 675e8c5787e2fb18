"""Per-tenant shares of a node's in-memory resources (docs/reference/limits.md)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import NamedTuple

from executor.base.fair_queue import FairQueue
from node.interface.errors import Overloaded
from statemachine.model.fair_share import within_share

QUEUE_TIMEOUT_S = 5.0


class Tenant(NamedTuple):
    """The client whose share of a limit a request uses. Cluster admins may also use the reserved capacity."""

    name: str
    is_admin: bool = False


UNAUTHENTICATED = Tenant("unauthenticated clients")
TENANT: ContextVar[Tenant] = ContextVar("tenant", default=UNAUTHENTICATED)
"""The tenant of the current request."""


class Hold:
    """Units of a limit that a tenant holds until `release`, or until the end of a `with` block."""

    __slots__ = ("_limit", "_tenant", "_units")

    def __init__(self, limit: SharedLimit, tenant: Tenant, units: int) -> None:
        self._limit, self._tenant, self._units = limit, tenant, units

    def release(self) -> None:
        self._limit._release(self._tenant, self._units)

    def shrink(self, units: int) -> None:
        """Release all but `units`."""
        surplus, self._units = self._units - units, units
        self._limit._release(self._tenant, surplus)

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self.release()


class SharedLimit:
    """A semaphore that limits each tenant to a share of `capacity`. `resource` is its name in error messages."""

    def __init__(self, resource: str, capacity: int) -> None:
        self._resource = resource
        self._capacity = capacity
        self._used = 0
        self._held: dict[Tenant, int] = {}
        self._waiters: FairQueue[Tenant, tuple[asyncio.Future[None], int]] = FairQueue()

    def hold(self, units: int = 1) -> Hold:
        """Take `units` for the current tenant. Raises Overloaded if its share is used up."""
        tenant = TENANT.get()
        if not self._has_capacity(tenant):
            raise self._overloaded(tenant)
        self._add(tenant, units)
        return Hold(self, tenant, units)

    async def wait(self, units: int = 1) -> Hold:
        """Take `units` for the current tenant, waiting if its share is used up. Each tenant has its own queue.

        Raises Overloaded after QUEUE_TIMEOUT_S.
        """
        tenant = TENANT.get()
        if self._has_capacity(tenant):
            self._add(tenant, units)
        else:
            await self._wait(tenant, units)
        return Hold(self, tenant, units)

    @asynccontextmanager
    async def wait_and_hold(self, units: int = 1) -> AsyncIterator[None]:
        """Hold the result of `wait` for an `async with` block."""
        with await self.wait(units):
            yield

    async def _wait(self, tenant: Tenant, units: int) -> None:
        granted = asyncio.get_running_loop().create_future()
        self._waiters.push(tenant, (granted, units))
        try:
            async with asyncio.timeout(QUEUE_TIMEOUT_S):
                await granted
        except (TimeoutError, asyncio.CancelledError) as error:
            if not granted.cancelled():  # granted in the same loop iteration
                self._release(tenant, units)
            if isinstance(error, TimeoutError):
                raise self._overloaded(tenant) from None
            raise

    def _release(self, tenant: Tenant, units: int) -> None:
        self._add(tenant, -units)
        skipped = 0
        while skipped < len(self._waiters.flows):
            waiting, _ = self._waiters.peek()
            if not self._has_capacity(waiting):
                self._waiters.charge(waiting, float("inf"))
                skipped += 1
                continue
            (granted, wanted), skipped = self._waiters.pop(), 0
            if not granted.cancelled():
                self._add(waiting, wanted)
                granted.set_result(None)

    def _has_capacity(self, tenant: Tenant) -> bool:
        held = self._held.get(tenant, 0)
        return within_share(held=held, used=self._used, capacity=self._capacity, use_reserve=tenant.is_admin)

    def _add(self, tenant: Tenant, units: int) -> None:
        self._used += units
        if held := self._held.pop(tenant, 0) + units:
            self._held[tenant] = held

    def _overloaded(self, tenant: Tenant) -> Overloaded:
        return Overloaded(f"Too many {self._resource} for {tenant.name} on this node. Retry later or use another node.")
