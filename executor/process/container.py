"""The executor for container targets, using the local Docker Engine.

A container's name consists of the run id and the fencing token, and every call uses that name. An attempt that is
interrupted between two calls can therefore always remove its container. Containers left by a killed node are found by
their labels.
"""

from __future__ import annotations

import asyncio
import contextlib

import aiohttp

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink, Unavailable
from executor.base.owner import Owner
from executor.base.pacing import write_paced
from executor.base.text import one_line
from executor.process.container_errors import failure, outcome_of
from executor.process.container_plan import ContainerPlan, plan_container
from executor.process.docker import DockerClient, DockerError, DockerUnavailable, FrameDecoder, InvalidFrame

CONTAINERS_MAX = 128
"""Concurrent containers per node. Each uses two file descriptors. Time spent waiting for a slot does not count towards
an attempt's timeout.
"""
TIMEOUT_GRACE_S = 1
"""Time between the stop signal and SIGKILL after a timeout."""
LAST_OUTPUT_S = 2.0
"""Time to wait for remaining output after the container exits."""
RECONNECT_DELAY_S = 0.5
RECONNECT_TRIES = 20
"""Tries to reconnect to a restarting Docker Engine. With its live-restore option, the container keeps running."""
CLOSE_S = 2.0


class ContainerExecutor:
    """Runs container targets. Implements ReapingExecutor."""

    def __init__(self, engine: DockerClient, owner: Owner, *, allow_host_network: bool = False) -> None:
        self._engine = engine
        self._owner = owner
        self._allow_host_network = allow_host_network
        self._slots = asyncio.Semaphore(CONTAINERS_MAX)
        self._names: set[str] = set()
        self._removals: set[asyncio.Task[None]] = set()
        self._has_reaped = False

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        try:
            plan = plan_container(assignment, self._owner)
        except ValueError as error:
            return Outcome(kind=OutcomeKind.FAILED, detail=one_line(f"invalid target: {error}"))
        if plan.uses_host_network and not self._allow_host_network:
            return failure(plan, "the host network is disabled on this node; start it with --allow-host-network")
        async with self._slots:
            self._names.add(plan.name)
            try:
                return await self._attempt(plan, assignment.timeout_s, output)
            except (DockerError, DockerUnavailable, Unavailable) as error:
                return failure(plan, str(error))
            finally:
                await self._remove(plan.name)

    async def reap(self) -> int:
        """Remove this node's containers that belong to no running attempt, and return their number.

        Raises Unavailable.
        """
        try:
            orphans = [name for name in await self._engine.names(self._owner.labels) if name not in self._names]
            await asyncio.gather(*(self._engine.remove(name) for name in orphans))
        except (DockerError, DockerUnavailable) as error:
            raise Unavailable(str(error)) from None
        self._has_reaped = True
        return len(orphans)

    async def close(self) -> None:
        """Wait briefly for pending removals, then disconnect. The caller cancels running attempts first."""
        if self._removals:
            await asyncio.wait(self._removals, timeout=CLOSE_S)
        await self._engine.close()

    async def _attempt(self, plan: ContainerPlan, timeout_s: float, output: OutputSink) -> Outcome:
        end_s = asyncio.get_running_loop().time() + timeout_s
        try:
            async with asyncio.timeout_at(end_s):
                await self._create(plan)
        except TimeoutError:
            detail = f"the container was not created within {timeout_s:g} s; pulling its image may be too slow"
            return Outcome(kind=OutcomeKind.TIMED_OUT, detail=detail)
        async with self._engine.attached(plan.name) as stream:
            copying = asyncio.create_task(_copy(stream, output))
            try:
                code = await self._run_until(plan.name, end_s)
                await asyncio.wait((copying,), timeout=LAST_OUTPUT_S)
            finally:
                copying.cancel()
        if code is None:
            return Outcome(kind=OutcomeKind.TIMED_OUT, detail=f"killed after {timeout_s:g} s")
        return outcome_of(plan, code, await self._engine.state(plan.name))

    async def _create(self, plan: ContainerPlan) -> None:
        """Create the container, but only after containers from earlier starts of this node have been removed."""
        if not self._has_reaped:
            await self.reap()
        if plan.pull == "always" or (plan.pull == "missing" and not await self._engine.has_image(plan.image)):
            await self._engine.pull(plan.image)
        await self._engine.create(plan.name, plan.body)

    async def _run_until(self, name: str, end_s: float) -> int | None:
        """Start the container and return its exit code, or None if it was stopped at `end_s`."""
        try:
            async with asyncio.timeout_at(end_s):
                await self._engine.start(name)
                return await self._wait(name)
        except TimeoutError:
            with contextlib.suppress(DockerError, DockerUnavailable):  # removing the container kills it
                await self._engine.stop(name, grace_s=TIMEOUT_GRACE_S)
            return None

    async def _wait(self, name: str) -> int:
        for _ in range(RECONNECT_TRIES):
            try:
                return await self._engine.wait(name)
            except DockerUnavailable:
                await asyncio.sleep(RECONNECT_DELAY_S)
        return await self._engine.wait(name)

    async def _remove(self, name: str) -> None:
        """Remove the container in a task that survives cancellation. If that fails, the next `reap` removes it."""
        removal = asyncio.create_task(self._try_to_remove(name))
        self._removals.add(removal)
        removal.add_done_callback(self._removals.discard)
        await asyncio.shield(removal)

    async def _try_to_remove(self, name: str) -> None:
        try:
            with contextlib.suppress(DockerError, DockerUnavailable):
                await self._engine.remove(name)
        finally:
            self._names.discard(name)


async def _copy(stream: aiohttp.StreamReader, output: OutputSink) -> None:
    """Copy the container's output to the sink. A broken stream is noted in the log and does not fail the run."""
    frames = FrameDecoder()

    def write(data: bytes) -> None:
        for piece in frames.feed(data):
            output.write(piece)

    try:
        async for data in stream.iter_any():
            await write_paced(data, write)
    except InvalidFrame as error:
        output.write(f"[{error}: the rest of the output is missing]\n".encode())
    except (aiohttp.ClientError, OSError):
        output.write(b"[the connection to the engine was lost: the rest of the output is missing]\n")
