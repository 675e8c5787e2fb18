"""The driver for container targets, using the local Docker Engine.

A container's name is known before it is created, and every call uses that name. An attempt that is interrupted between
two calls can therefore always remove its container. Orphaned containers are found by their labels.
"""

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

LAST_OUTPUT_S = 2.0
"""Time to wait for remaining output after the container exits."""
RECONNECT_DELAY_S = 0.5
RECONNECT_TRIES = 20
"""Tries to reconnect to a restarting Docker Engine. With its live-restore option, the container keeps running."""
_RUNTIME_NOISE = ("unable to start container process: ", "OCI runtime create failed: ")
"""Prefixes that the engine puts before the reason why a program cannot start."""
_WRONG_DEFINITION = re.compile(r'unable to find (user|group) |exec: "|chdir to cwd|not a directory')
"""Errors in the job's user, program or directory, which some engines report with status 500."""
_TOO_FEW_CPUS = re.compile(r"CPUs available")
"""An error with status 400 that another node may not have."""
_RUNTIME_LOST = re.compile(r"rpc error|ttrpc|context (canceled|deadline)|OCI runtime start")
"""Errors after which the engine does not know whether its runtime has started the program."""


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
        image_id = None
        try:
            image_id = await self._images.ensure(plan, progress)
            progress.delay_hint = f"; the engine did not create a container of {plan.image}"
            code = await self._run_container(plan, image_id, output, progress)
            return _outcome_of(plan, code, await self._engine.state(plan.name))
        except (CannotRun, DockerError, DockerUnavailable, OSError) as error:
            reason = _without_noise(str(error))
            if progress.may_be_running or _is_permanent(error, has_image=image_id is not None):
                return _failure(plan, reason)
            step = "get" if image_id is None else "start a container of"
            return _failure(plan, f"cannot {step} the image {plan.image}: {reason}", is_unsent=True)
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
                await self._start(name, progress)
                await starting.aclose()
                progress.started(lambda grace_s: tasks.append(asyncio.create_task(self._stop(name, grace_s))))
                code = await self._wait(name)
                progress.has_exited = True
                await asyncio.wait(tasks[:1], timeout=LAST_OUTPUT_S)
                return code
            finally:
                for task in tasks:
                    task.cancel()

    async def _start(self, name: str, progress: Progress) -> None:
        """Start the container. If that fails and its program certainly has not run, say so in `progress`."""
        try:
            await self._engine.start(name)
        except DockerError as error:
            if not _RUNTIME_LOST.search(str(error)):
                with contextlib.suppress(DockerError, DockerUnavailable):
                    progress.may_be_running = (await self._engine.state(name)).get("Status") != "created"
            raise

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
    except aiohttp.ClientError, OSError:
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


def _is_permanent(error: Exception, *, has_image: bool) -> bool:
    """Return whether an error before the start is in the job's definition, so that waiting or moving is of no use."""
    if not isinstance(error, DockerError):
        return has_image and isinstance(error, CannotRun)  # a mount that the node does not allow
    if error.status == 400:
        return not _TOO_FEW_CPUS.search(str(error))
    return has_image and bool(_WRONG_DEFINITION.search(str(error)))


def _without_noise(message: str) -> str:
    for noise in _RUNTIME_NOISE:
        message = message.rpartition(noise)[2]
    return message.removesuffix(": unknown")


def _failure(plan: ContainerPlan, message: str, *, is_unsent: bool = False) -> Outcome:
    """Return a failed outcome, with the job's environment values masked."""
    return Outcome.failure(mask_values(message, plan.given), is_unsent=is_unsent)
