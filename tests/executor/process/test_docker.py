"""Container attempts when the engine is unavailable, slow, old or misbehaving."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from executor.base.interface import Outcome, OutcomeKind, Unavailable
from executor.base.output_limits import OutputLimits
from executor.process.container import ContainerDriver
from executor.process.docker import DockerClient, DockerError, DockerUnavailable, chosen_version, split_image
from executor.supervisor.attempt import CANCELLED, Attempt
from executor.supervisor.lease import boot_time_s
from executor.supervisor.protocol import Start
from tests.support.executor.commands import owner, until
from tests.support.executor.containers import NAME, attempt, executor_on
from tests.support.executor.fake_engine import FakeEngine, Handler, breaking_off, fake_engine, hanging, responding
from tests.support.executor.in_process import InProcessExecutor
from tests.support.executor.outputs import RecordedOutput
from tests.support.executor.timeouts import SupervisorClock

SUCCEEDED = Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
REMOVED = f"DELETE /v1.41/containers/{NAME}"


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[FakeEngine]:
    async with fake_engine(tmp_path / "engine.sock") as created:
        yield created


@pytest.fixture
async def container(engine: FakeEngine, tmp_path: Path) -> AsyncIterator[InProcessExecutor]:
    created = executor_on(engine.path, tmp_path)
    yield created
    await created.close()


async def test_attempt_calls_the_engine_in_order(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput
) -> None:
    assert await container.run(attempt("true"), output) == SUCCEEDED
    assert output.data == b"hi\n"
    assert [call.replace("/v1.41", "").replace(NAME, "NAME") for call in engine.calls] == [
        "GET /_ping",
        "GET /containers/json",
        "GET /_ping",
        "GET /images/horae-test:1/json",
        "POST /containers/create",
        "POST /containers/NAME/attach",
        "POST /containers/NAME/start",
        "POST /containers/NAME/wait",
        "GET /containers/NAME/json",
        "DELETE /containers/NAME",
    ]


# Unavailable engine


async def test_missing_engine_fails_the_attempt_and_names_the_socket(tmp_path: Path, output: RecordedOutput) -> None:
    container = executor_on(str(tmp_path / "none.sock"), tmp_path)
    outcome = await container.run(attempt("true"), output)
    assert outcome.kind == OutcomeKind.FAILED
    detail = f"the container engine at {tmp_path}/none.sock is unavailable: No such file or directory"
    assert (outcome.detail, outcome.is_unsent) == (detail, True)
    with pytest.raises(Unavailable, match="is unavailable"):
        await container.reap()
    await container.close()


async def test_nothing_starts_before_orphans_are_removed(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput
) -> None:
    """The engine was unavailable when the node started, so the first attempt that reaches it reaps."""
    engine.handlers["/containers/json"] = responding('{"message": "busy"}', 500)
    assert (await container.run(attempt("true"), output)).detail == "busy"
    assert not any(call.endswith("/create") for call in engine.calls)
    engine.handlers["/containers/json"] = responding('[{"Names": ["/left"]}, {"Names": []}]')
    assert await container.run(attempt("true"), output) == SUCCEEDED
    assert engine.calls.index("DELETE /v1.41/containers/left") < engine.calls.index("POST /v1.41/containers/create")
    assert await container.run(attempt("true"), output) == SUCCEEDED
    assert engine.calls.count("GET /v1.41/containers/json") == 2


async def test_an_engine_that_restarts_is_waited_for(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With live-restore the containers keep running, and the engine may return as a newer version."""
    monkeypatch.setattr("executor.process.container.RECONNECT_DELAY_S", 0.0)

    async def break_once(request: web.Request) -> web.StreamResponse:
        del engine.handlers["/wait"]
        engine.api_version = "1.52"
        return await breaking_off(request)

    engine.handlers["/wait"] = break_once
    assert await container.run(attempt("true"), output) == SUCCEEDED
    assert f"POST /v1.47/containers/{NAME}/wait" in engine.calls


async def test_an_engine_that_does_not_come_back_fails_the_attempt(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executor.process.container.RECONNECT_DELAY_S", 0.0)
    engine.handlers["/wait"] = breaking_off
    outcome = await container.run(attempt("true"), output)
    assert outcome.kind == OutcomeKind.FAILED
    assert "is unavailable" in (outcome.detail or "") and not outcome.is_unsent
    assert engine.calls[-1] == REMOVED


async def test_failed_removal_is_retried_by_reap(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput
) -> None:
    engine.handlers[NAME] = breaking_off
    assert await container.run(attempt("true"), output) == SUCCEEDED
    del engine.handlers[NAME]
    engine.handlers["/containers/json"] = responding(f'[{{"Names": ["/{NAME}"]}}]')
    assert await container.reap() == 1
    assert engine.calls[-1] == REMOVED


# Slow engine


async def test_hanging_engine_is_reported(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(DockerClient._call.__kwdefaults__, "timeout_s", 0.05)
    engine.handlers["/create"] = hanging
    outcome = await container.run(attempt("true"), output)
    assert str(outcome.detail).endswith(f"engine at {engine.path} is unavailable: no response within 0.05 s")
    assert outcome.is_unsent


async def test_timeout_includes_the_pull(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput
) -> None:
    engine.handlers["/images/create"] = hanging
    outcome = await container.run(attempt("true", pull="always", timeout_s=0.3), output)
    assert outcome.kind == OutcomeKind.TIMED_OUT
    assert "pulling its image" in (outcome.detail or "")


async def test_a_stop_that_fails_is_still_a_timeout(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput, clock: SupervisorClock
) -> None:
    engine.handlers["/wait"] = hanging
    engine.handlers["/stop"] = responding('{"message": "cannot"}', 500)
    running = asyncio.create_task(container.run(attempt("true", timeout_s=60, kill_grace_s=60), output))
    for call in ("wait", "stop"):
        await until(
            f"the {call} request has arrived", lambda call=call: engine.calls and engine.calls[-1].endswith(call)
        )
        clock.ahead_s += 60
    assert await running == Outcome(kind=OutcomeKind.TIMED_OUT, detail="killed after 60 s")
    assert engine.calls[-1] == REMOVED


async def test_stop_before_the_start_response_keeps_the_grace_period(engine: FakeEngine, tmp_path: Path) -> None:
    """A container runs before the engine responds to the start request."""
    stopped = asyncio.Event()

    async def start(request: web.Request) -> web.StreamResponse:
        supervised.stop(CANCELLED, 600)
        return web.Response(status=204)

    async def stop(request: web.Request) -> web.StreamResponse:
        stopped.set()
        return web.Response(status=204)

    async def wait(request: web.Request) -> web.StreamResponse:
        await stopped.wait()
        return web.json_response({"StatusCode": 0})

    engine.handlers |= {"/start": start, "/stop": stop, "/wait": wait}
    driver = ContainerDriver(DockerClient(engine.path), owner(tmp_path))
    supervised = Attempt(Start(attempt("true"), "team"), driver, boot_time_s, OutputLimits())
    await asyncio.wait([supervised.task])
    await driver.close()
    assert stopped.is_set()
    assert supervised.outcome.kind == OutcomeKind.CANCELLED


async def test_removal_survives_a_second_cancellation(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput
) -> None:
    may_respond = asyncio.Event()
    removing = asyncio.Event()

    async def remove(request: web.Request) -> web.StreamResponse:
        removing.set()
        await may_respond.wait()
        return web.Response(status=204)

    engine.handlers[NAME] = remove
    engine.handlers["/wait"] = hanging
    task = asyncio.create_task(container.run(attempt("true", kill_grace_s=0), output))
    await output.wait_for(b"hi")
    for _ in range(2):
        task.cancel()
        await removing.wait()
    assert not (await asyncio.wait([task], timeout=0.05))[0]
    may_respond.set()
    await asyncio.wait([task])
    assert task.cancelled()


# Misbehaving engine


async def test_invalid_frames_are_logged_and_do_not_change_the_outcome(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput
) -> None:
    engine.wrote = b"plain text"
    assert await container.run(attempt("true"), output) == SUCCEEDED
    assert output.data == b"[the engine sent an invalid frame: the rest of the output is missing]\n"


@pytest.mark.parametrize(
    ("text", "detail"),
    [('{"message": "out of space"}', "out of space"), ("<html>", "HTTP 500"), ("[]", "HTTP 500")],
)
async def test_engine_error_message_is_reported(
    container: InProcessExecutor, engine: FakeEngine, output: RecordedOutput, text: str, detail: str
) -> None:
    engine.handlers["/create"] = responding(text, 500)
    expected = Outcome.failure(f"cannot start a container of the image horae-test:1: {detail}", is_unsent=True)
    assert await container.run(attempt("true"), output) == expected


@pytest.mark.parametrize(
    ("start", "state", "is_unsent"),
    [
        (responding('{"message": "no available IPv4 addresses"}', 500), "created", True),
        (responding('{"message": "ttrpc: closed: unknown"}', 500), "created", False),
        (responding('{"message": "response denied by a plugin"}', 403), "running", False),
        (breaking_off, "created", False),
    ],
)
async def test_failed_start_is_unsent_only_if_the_program_cannot_have_run(
    container: InProcessExecutor,
    engine: FakeEngine,
    output: RecordedOutput,
    start: Handler,
    state: str,
    is_unsent: bool,
) -> None:
    engine.handlers |= {"/start": start, f"{NAME}/json": responding(f'{{"State": {{"Status": "{state}"}}}}')}
    outcome = await container.run(attempt("true"), output)
    assert (outcome.kind, outcome.is_unsent) == (OutcomeKind.FAILED, is_unsent)


@pytest.mark.parametrize("text", ["no json", '{"half": '])
async def test_non_json_response_means_unavailable(engine: FakeEngine, text: str) -> None:
    engine.handlers["/wait"] = responding(text)
    created = DockerClient(engine.path)
    with pytest.raises(DockerUnavailable):
        await created.wait("a")
    await created.close()


async def test_other_server_on_the_socket_means_unavailable(engine: FakeEngine) -> None:
    engine.api_version = "nginx"
    created = DockerClient(engine.path)
    with pytest.raises(DockerUnavailable, match="is unavailable"):
        await created.start("a")
    await created.close()


@pytest.mark.parametrize(("status", "is_fine"), [(204, True), (404, True), (409, True), (500, False)])
async def test_removing_a_missing_container_succeeds(engine: FakeEngine, status: int, is_fine: bool) -> None:
    engine.handlers["/containers/a"] = responding("", status)
    created = DockerClient(engine.path)
    if is_fine:
        await created.remove("a")
    else:
        with pytest.raises(DockerError):
            await created.remove("a")
    await created.close()


async def test_concurrent_removal_waits_for_the_exit(engine: FakeEngine) -> None:
    """After a supervisor crashes, its parent and the node both remove the container, and the node then retries."""
    engine.handlers["/containers/a"] = responding('{"message": "removal is already in progress"}', 409)
    engine.handlers["/wait"] = responding('{"message": "no such container"}', 404)
    created = DockerClient(engine.path)
    await created.remove("a")
    assert engine.calls[-1] == "POST /v1.41/containers/a/wait"
    engine.handlers["/wait"] = responding('{"message": "cannot kill"}', 500)
    with pytest.raises(DockerError, match="cannot kill"):
        await created.remove("a")
    await created.close()


@pytest.mark.parametrize(
    ("offered", "chosen"), [("1.41", "1.41"), ("1.25", "1.25"), ("1.47", "1.47"), ("1.52", "1.47")]
)
def test_api_version_is_negotiated(offered: str, chosen: str) -> None:
    assert chosen_version(offered) == chosen


@pytest.mark.parametrize("offered", ["1.24", "", "x.y"])
def test_too_old_engine_is_rejected(offered: str) -> None:
    with pytest.raises(ValueError):
        chosen_version(offered)


@pytest.mark.parametrize(
    ("image", "parts"),
    [
        ("busybox", ("busybox", "latest")),
        ("busybox:1.36", ("busybox", "1.36")),
        ("host:5000/a/b", ("host:5000/a/b", "latest")),
        ("host:5000/a/b:v1", ("host:5000/a/b", "v1")),
        ("a@sha256:00", ("a@sha256:00", "")),
        ("a:v1@sha256:00", ("a:v1@sha256:00", "")),
    ],
)
def test_one_image_is_pulled_not_all_of_its_tags(image: str, parts: tuple[str, str]) -> None:
    assert split_image(image) == parts


@pytest.mark.parametrize(("oldest", "newest", "chosen"), [("1.44", "1.52", "1.47"), ("1.24", "1.40", "1.40")])
async def test_the_version_follows_an_engine_that_was_replaced_while_idle(
    engine: FakeEngine, oldest: str, newest: str, chosen: str
) -> None:
    client = DockerClient(engine.path)
    await client.start("a")
    engine.oldest_version, engine.api_version = oldest, newest
    await client.start("b")
    assert engine.calls[-1] == f"POST /v{chosen}/containers/b/start"

    engine.handlers["/c/start"] = responding('{"message": "bad mount"}', 400)
    with pytest.raises(DockerError, match="bad mount"):
        await client.start("c")
    assert sum(call.endswith("/c/start") for call in engine.calls) == 1
    await client.close()
