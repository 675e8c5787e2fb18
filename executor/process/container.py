"""The driver for container targets, using the local Docker Engine.

A container's name is known before it is created, and every call uses that name. An attempt that is interrupted between
two calls can therefore always remove its container. Orphaned containers are found by their labels.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import aiohttp

from executor.base.environment import mask_values
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink, Unavailable
from executor.base.owner import Owner
from executor.base.pacing import CURRENT_TEAM, write_paced
from executor.process.allow_list import Allowed
from executor.process.container_plan import ContainerPlan, plan_container
from executor.process.docker import DockerClient, DockerError, DockerUnavailable, FrameDecoder, InvalidFrame
from executor.process.driver import CannotRun, Origin, Progress, signal_name
from executor.process.images import Images
from executor.process.mounts import Mounts

CONTAINERS_MAX = 128
"""Concurrent containers per node."""
LAST_OUTPUT_S = 2.0
"""Time to wait for remaining output after the container exits."""
RECONNECT_DELAY_S = 0.5
RECONNECT_TRIES = 20
"""Tries to reconnect to a restarting Docker Engine. With its live-restore option, the container keeps running."""
_RUNTIME_NOISE = ("unable to start container process: ", "OCI runtime create failed: ")
"""Prefixes that the engine puts before the reason why a program cannot start."""
_DIAL_ERROR = re.compile(r"dial tcp|TLS handshake timeout|while waiting for connection|context deadline exceeded")


class ContainerDriver:
    """Runs container targets. Implements ProcessDriver."""

    def __init__(
        self, engine: DockerClient, owner: Owner, *, allow_host_network: bool = False, mounts: Sequence[Allowed] = ()
    ) -> None:
        self._engine = engine
        self._owner = owner
        self._allow_host_network = allow_host_network
        self._images = Images(engine, Path(owner.directory, "images"))
        self._mounts = Mounts(engine, mounts)

    async def run(self, assignment: Assignment, output: OutputSink, progress: Progress) -> Outcome:
        try:
            plan = plan_container(assignment, self._owner)
        except ValueError as error:
            return Outcome.failure(f"invalid target: {error}")
        if plan.uses_host_network and not self._allow_host_network:
            return _failure(plan, "the host network is disabled on this node; start it with --allow-host-network")
        try:
            image_id = await self._images.ensure(plan, progress)
            code = await self._run_container(plan, image_id, output, progress)
            return _outcome_of(plan, code, await self._engine.state(plan.name))
        except (CannotRun, DockerError, DockerUnavailable, OSError) as error:
            return _failure(plan, str(error), is_unsent=not progress.may_be_running and _is_connection_error(error))
        finally:
            progress.has_exited = True
            with contextlib.suppress(DockerError, DockerUnavailable):  # it is then removed as an orphan
                await self._engine.remove(plan.name)

    async def kill(self, matches: Callable[[Origin], bool]) -> int:
        try:
            found = await self._engine.labelled(self._owner.labels)
            names = [name for name, labels in found.items() if matches(_origin(labels))]
            await asyncio.gather(*(self._engine.remove(name) for name in names))
        except (DockerError, DockerUnavailable) as error:
            raise Unavailable(str(error)) from None
        return len(names)

    async def close(self) -> None:
        await self._engine.close()

    async def _run_container(self, plan: ContainerPlan, image_id: str, output: OutputSink, progress: Progress) -> int:
        """Create and start the container, copy its output and return its exit code."""
        name = plan.name
        async with contextlib.AsyncExitStack() as running, contextlib.AsyncExitStack() as starting:
            mounts = await starting.enter_async_context(self._mounts.checked(plan.mounts, CURRENT_TEAM.get(), progress))
            host_config = plan.body["HostConfig"] | {"Mounts": mounts}
            await self._engine.create(name, {**plan.body, "Image": image_id, "HostConfig": host_config})
            stream = await running.enter_async_context(self._engine.attached(name))
            tasks = [asyncio.create_task(_copy(stream, output))]
            try:
                progress.may_be_running, progress.delay_hint = True, ""
                await self._engine.start(name)
                await starting.aclose()
                progress.started(lambda grace_s: tasks.append(asyncio.create_task(self._stop(name, grace_s))))
                code = await self._wait(name)
                progress.has_exited = True
                await asyncio.wait(tasks[:1], timeout=LAST_OUTPUT_S)
                return code
            finally:
                for task in tasks:
                    task.cancel()

    async def _stop(self, name: str, grace_s: float) -> None:
        with contextlib.suppress(DockerError, DockerUnavailable):  # removing the container kills it
            await self._engine.stop(name, grace_s=math.ceil(grace_s))

    async def _wait(self, name: str) -> int:
        for _ in range(RECONNECT_TRIES):
            try:
                return await self._engine.wait(name)
            except DockerUnavailable:
                await asyncio.sleep(RECONNECT_DELAY_S)
        return await self._engine.wait(name)


def _origin(labels: Mapping[str, str]) -> Origin:
    return Origin(*(labels.get(f"horae.{name}", "") for name in Origin._fields))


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


def _outcome_of(plan: ContainerPlan, code: int, state: Mapping[str, Any]) -> Outcome:
    """Return the outcome of a container that exited by itself."""
    if code == 0:
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    if state.get("OOMKilled"):
        limit = "the node's memory" if plan.memory_mb is None else f"memory_mb ({plan.memory_mb})"
        detail = f"killed: it needed more than {limit}"
    else:
        name = signal_name(code)
        detail = f"exit code {code}" + (f" ({name})" if name else "")
    return Outcome(kind=OutcomeKind.FAILED, status=code, detail=detail)


def _is_connection_error(error: Exception) -> bool:
    """Return whether the node could not reach the engine, or the engine could not reach the registry."""
    return isinstance(error, DockerUnavailable) or (
        isinstance(error, DockerError) and bool(_DIAL_ERROR.search(str(error)))
    )


def _failure(plan: ContainerPlan, message: str, *, is_unsent: bool = False) -> Outcome:
    """Return a failed outcome for an engine error, with the job's environment values masked."""
    for noise in _RUNTIME_NOISE:
        message = message.rpartition(noise)[2]
    text = mask_values(message.removesuffix(": unknown"), plan.given)
    return Outcome.failure(text, is_unsent=is_unsent)
