"""Private images and mounts, with a real engine and a real registry."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import Outcome, OutcomeKind
from executor.base.owner import Owner
from executor.base.pacing import CURRENT_TEAM
from executor.process.allow_list import parse_mounts
from executor.registry import build_executors
from tests.support.docker_engine import engine_request
from tests.support.examples import run_example
from tests.support.executor.containers import executor_on, shell
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.private_registry import PASSWORD, USER, private_image

pytestmark = pytest.mark.slow
SUCCEEDED = Outcome(kind=OutcomeKind.SUCCEEDED, status=0)


@pytest.fixture
def image(docker_socket: str, tmp_path: Path) -> Iterator[str]:
    with private_image(docker_socket, tmp_path) as name:
        yield name


@pytest.fixture
async def container(docker_socket: str, tmp_path: Path) -> AsyncIterator[InProcessExecutor]:
    for name in ("shared/inner", "shared-not", "config", "blue"):
        (tmp_path / name).mkdir(parents=True)
    mounts = parse_mounts(f"{tmp_path}/shared,{tmp_path}/config:ro,{tmp_path}/blue@blue,cache@red")
    async with executor_on(docker_socket, tmp_path, mounts=mounts) as created:
        yield created


async def run(container: InProcessExecutor, team: str, line: str = "true", **fields: Any) -> Outcome:
    CURRENT_TEAM.set(team)
    return await container.run(shell(line, **fields), RecordedOutput())


async def test_example(docker_socket: str, image: str, tmp_path: Path) -> None:
    reports = tmp_path / "reports"
    reports.mkdir()
    reports.chmod(0o777)
    owner, mounts = Owner.of(tmp_path / "node", "n1"), parse_mounts(str(reports))
    result = await run_example(
        "container",
        tmp_path,
        {"registry.example.com/report:1": image, "/srv/reports": str(reports)},
        secrets={"registry-password": PASSWORD},
        executors=build_executors(docker_socket=docker_socket, mounts=mounts, owner=owner),
    )
    result.assert_succeeded()
    assert (reports / "latest.txt").read_text().startswith("report of 20")
    assert (reports / "latest.txt").stat()[4:6] == (1000, 1000)


async def test_cached_private_image_needs_the_teams_own_credentials(
    container: InProcessExecutor, docker_socket: str, image: str, tmp_path: Path
) -> None:
    auth = f"{USER}:{PASSWORD}"
    assert await run(container, "red", image=image, registry_auth=auth) == SUCCEEDED
    image_id = engine_request(docker_socket, "GET", f"/images/{image}/json")["Id"]
    async with executor_on(docker_socket, tmp_path) as restarted:
        for fields, reason in [
            ({"image": image}, "no basic auth credentials"),
            ({"image": image, "registry_auth": f"{USER}:wrong"}, "unauthorized"),
            ({"image": image, "pull": "never"}, "is private"),
            # A guessed ID must look like a wrong one.
            *(
                ({"image": image_id[start:end], "pull": "never"}, "No such image")
                for start, end in ((0, None), (7, 15))
            ),
        ]:
            outcome = await run(restarted, "blue", **fields)
            assert (outcome.kind, outcome.status) == (OutcomeKind.FAILED, None)
            assert reason in (outcome.detail or "")
        assert await run(restarted, "red", image=image, registry_auth=auth, pull="never") == SUCCEEDED
        assert await run(restarted, "blue", image=image, registry_auth=auth) == SUCCEEDED


async def test_mounts_outside_the_allow_list_are_rejected(container: InProcessExecutor, tmp_path: Path) -> None:
    (tmp_path / "shared/root").symlink_to("/")
    (tmp_path / "shared/config").symlink_to("../config")
    for source, reason in [
        ("/etc", "--allow-mounts"),
        (f"{tmp_path}/shared-not", "--allow-mounts"),
        (f"{tmp_path}/shared/root/etc", "--allow-mounts"),
        (f"{tmp_path}/shared/../blue", "without .."),
        (f"{tmp_path}/blue", "--allow-mounts"),
        ("other-volume", "--allow-mounts"),
        (f"{tmp_path}/config", "only read-only"),
        (f"{tmp_path}/shared/config", "only read-only"),
        (f"{tmp_path}/shared/missing", "does not exist"),
    ]:
        outcome = await run(container, "red", mounts=[f"{source}:/data"])
        assert (outcome.kind, outcome.status) == (OutcomeKind.FAILED, None)
        assert reason in (outcome.detail or "")


async def test_volume_is_kept_and_read_only_mount_is_enforced(container: InProcessExecutor, tmp_path: Path) -> None:
    (tmp_path / "config/value").write_text("kept")
    mounts = ["cache:/cache", f"{tmp_path}/config:/config:ro"]
    assert await run(container, "red", "cat /config/value > /cache/x; ! echo > /config/x", mounts=mounts) == SUCCEEDED
    assert await run(container, "red", '[ "$(cat /cache/x)" = kept ]', mounts=mounts) == SUCCEEDED


async def test_path_is_not_mounted_while_another_container_can_replace_it(
    container: InProcessExecutor, output: RecordedOutput, tmp_path: Path
) -> None:
    swap = "echo up; until [ -e go ]; do sleep 0.05; done; busybox rmdir inner; busybox ln -s / inner"
    writer = shell(swap, mounts=[f"{tmp_path}/shared:/data"], workdir="/data", token=1)
    writing = asyncio.create_task(container.run(writer, output))
    await output.wait_for(b"up")
    victim = asyncio.create_task(run(container, "red", mounts=[f"{tmp_path}/shared/inner:/data"]))
    await asyncio.wait([victim], timeout=0.5)
    (tmp_path / "shared/go").touch()
    assert await writing == SUCCEEDED
    assert "--allow-mounts" in ((await victim).detail or "")


async def test_waiting_container_does_not_get_an_image_that_another_team_pulls(
    container: InProcessExecutor, image: str, output: RecordedOutput, tmp_path: Path
) -> None:
    CURRENT_TEAM.set("blue")
    hold = "echo up; until [ -e go ]; do sleep 0.05; done"
    writer = shell(hold, mounts=[f"{tmp_path}/shared:/data"], workdir="/data", token=1)
    writing = asyncio.create_task(container.run(writer, output))
    await output.wait_for(b"up")
    fields = {"image": image, "pull": "never", "mounts": [f"{tmp_path}/shared/inner:/data"], "token": 2}
    thief = asyncio.create_task(run(container, "blue", **fields))
    await asyncio.wait([thief], timeout=0.5)
    assert await run(container, "red", image=image, registry_auth=f"{USER}:{PASSWORD}") == SUCCEEDED
    (tmp_path / "shared/go").touch()
    assert await writing == SUCCEEDED
    assert str((await thief).detail).endswith(f"No such image: {image}")
