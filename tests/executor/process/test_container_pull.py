"""Image pull policies and errors, with a registry on loopback."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from executor.base.interface import Outcome, OutcomeKind
from tests.support.docker_engine import engine_request
from tests.support.executor.commands import until
from tests.support.executor.containers import attempt, executor_on
from tests.support.executor.image_registry import ImageRegistry, image_registry
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import SupervisorClock
from tests.support.marks import long_cases
from tests.support.ports import free_port

pytestmark = pytest.mark.slow
SUCCEEDED = Outcome(kind=OutcomeKind.SUCCEEDED, status=0)


@pytest.fixture
async def registry(docker_socket: str) -> AsyncIterator[ImageRegistry]:
    async with image_registry() as created:
        yield created
        for image in engine_request(docker_socket, "GET", "/images/json"):
            for tag in image["RepoTags"] or ():
                if tag.startswith(created.host):
                    engine_request(docker_socket, "DELETE", f"/images/{tag}")


@pytest.fixture
async def container(docker_socket: str, tmp_path: Path) -> AsyncIterator[InProcessExecutor]:
    created = executor_on(docker_socket, tmp_path)
    yield created
    await created.close()


async def test_a_missing_image_is_pulled_once(
    container: InProcessExecutor, registry: ImageRegistry, output: RecordedOutput
) -> None:
    """Without a command, the image's default command runs."""
    image = f"{registry.host}/report:1"
    assert await container.run(attempt(image=image), output) == SUCCEEDED
    assert await container.run(attempt(image=image), output) == SUCCEEDED
    assert (output.data, registry.pulls) == (b"pulled\npulled\n", 1)
    assert await container.run(attempt("true", image=image, pull="always"), output) == SUCCEEDED
    assert registry.pulls == 2


async def test_pull_never_requires_a_local_image(
    container: InProcessExecutor, registry: ImageRegistry, output: RecordedOutput
) -> None:
    outcome = await container.run(attempt("true", image=f"{registry.host}/report:1", pull="never"), output)
    assert (outcome.kind, outcome.is_unsent) == (OutcomeKind.FAILED, True)
    assert str(outcome.detail).endswith(f"No such image: {registry.host}/report:1")
    assert registry.pulls == 0


@pytest.mark.parametrize("image", ["report:2", *long_cases("nothing:1")])
async def test_unknown_image_makes_the_attempt_unsent(
    container: InProcessExecutor, registry: ImageRegistry, output: RecordedOutput, image: str
) -> None:
    outcome = await container.run(attempt("true", image=f"{registry.host}/{image}"), output)
    assert (outcome.kind, outcome.is_unsent) == (OutcomeKind.FAILED, True)
    assert f"{registry.host}/{image}" in (outcome.detail or "")


async def test_pull_is_limited_by_the_attempt_timeout(
    container: InProcessExecutor, registry: ImageRegistry, output: RecordedOutput, clock: SupervisorClock
) -> None:
    running = asyncio.create_task(container.run(attempt("true", image=f"{registry.host}/slow:1", timeout_s=60), output))
    await until("the pull has begun", lambda: registry.pulls > 0)
    clock.ahead_s += 60
    outcome = await running
    assert (outcome.kind, outcome.is_unsent) == (OutcomeKind.TIMED_OUT, True)
    assert f"pulling its image {registry.host}/slow:1" in (outcome.detail or "")


@pytest.mark.parametrize("status", [401, 503, *long_cases(403, 429)])
async def test_attempt_is_unsent_until_the_registry_serves_the_image(
    container: InProcessExecutor, registry: ImageRegistry, output: RecordedOutput, status: int
) -> None:
    image, registry.refusal = f"{registry.host}/report:1", status
    outcome = await container.run(attempt(image=image), output)
    assert (outcome.kind, outcome.is_unsent) == (OutcomeKind.FAILED, True)
    assert image in (outcome.detail or "")
    registry.refusal = None
    assert await container.run(attempt(image=image), output) == SUCCEEDED
    assert output.data == b"pulled\n"


async def test_unreachable_registry_makes_the_attempt_unsent(
    container: InProcessExecutor, output: RecordedOutput
) -> None:
    image = f"127.0.0.1:{free_port()}/report:1"
    outcome = await container.run(attempt("true", image=image), output)
    assert (outcome.kind, outcome.is_unsent) == (OutcomeKind.FAILED, True)
    assert image in (outcome.detail or "")
