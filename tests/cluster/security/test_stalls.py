"""Busy loops planted in real nodes cost only the team whose input triggers them."""

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer

import pytest

from bench.harness.api import Api, Json
from node.base.access_keys import cluster_token
from node.launcher.cluster import LocalCluster
from tests.support.certificates import costly_chain
from tests.support.cluster.conditions import create, http_target, runs_of, until, wait_balanced
from tests.support.cluster.sink import Sink

START_WITHIN_S = 2.0
HOOKS = {
    "validator": "node.policy.validation:name_error",
    "notifier": "node.leader.delivery:service_of",
    "building": "executor.http.executor:build_call",
    "masking": "executor.base.masking:_encodings",
    "schedule": "node.policy.plans:make_plan",
}
"""Each function spins for 30 s if its arguments contain `hog-` and its key."""
SITECUSTOMIZE = f"""
import network_guard
import importlib, sys, time

def plant(marker, module, name):
    original = getattr(module, name)
    def hog(*arguments, **options):
        end_s = time.monotonic() + 30 * (marker in repr(arguments))
        while time.monotonic() < end_s:
            sum(range(1000))
        return original(*arguments, **options)
    setattr(module, name, hog)

for key, hook in {HOOKS!r}.items():
    if not {{"serve", "worker"}}.isdisjoint(sys.orig_argv) or (key == "masking" and "supervisor" in str(sys.orig_argv)):
        module, name = hook.split(":")
        plant("hog-" + key, importlib.import_module(module), name)
"""


@dataclass
class Scene:
    """A cluster with tokens. `red` is the client of the team that causes the stalls."""

    root: Path
    cluster: LocalCluster
    admin: Api
    red: Api
    sink: Sink

    async def create(self, name: str, **fields: object) -> Json:
        job = {"team": "red", "schedule": "@every 2s", "target": http_target(f"{self.sink.url}/red"), **fields}
        return await create(self.red, name, **job)

    async def put_secret(self, value: str) -> None:
        await self.red.call("PUT", "/v1/secrets/s", json={"team": "red", "value": value})

    async def wait_quarantined(self, job: Json) -> None:
        async def reason() -> str | None:
            return (await self.admin.call("GET", f"/v1/jobs/{job['job_id']}")).get("quarantine_reason")

        assert (await until("the job is quarantined", reason, 40)).startswith("stalled node")
        logs = "".join(path.read_text() for path in self.root.glob("*.log"))
        assert any("stall" in line and "red" in line and job["job_id"] in line for line in logs.splitlines())


async def in_a_validator(scene: Scene) -> None:
    job = {"name": "hog-validator", "team": "red", "schedule": "@every 1h", "target": {"type": "noop"}}
    size = len(scene.cluster.urls)
    requests = [scene.red.once("POST", "/v1/jobs", node=node, json=job) for node in [*scene.cluster.urls] * 2]
    assert {(status, body["type"]) for status, body in await asyncio.gather(*requests)} == {
        (500, "urn:horae:error:interrupted")
    }
    assert [await scene.admin.gauge("horae_stalls_total", node=node) for node in scene.cluster.urls] == [2] * size
    results = await scene.red.batch([job | {"name": "first"}, job, job | {"name": "never read"}])
    assert [(result["line"], result["status"]) for result in results] == [(1, 201), (2, 500)]


async def in_the_notifier(scene: Scene) -> None:
    await scene.put_secret("ntfy://hog-notifier/topic")
    failing = {"target": http_target("http://127.0.0.1:1/"), "max_retries": 0}
    await scene.wait_quarantined(await scene.create("alerts", notify={"to": ["${secret:s}"]}, **failing))

    async def is_outbox_empty() -> bool:
        return not await scene.admin.gauge("horae_notifications_pending", node="n1")

    await until("no notification can follow the leader", is_outbox_empty, 40)


async def in_request_building(scene: Scene) -> None:
    await scene.put_secret("hog-building")
    job = await scene.create("builds", target=http_target(scene.sink.url, headers={"X-Key": "${secret:s}"}))
    await scene.wait_quarantined(job)

    async def has_failed() -> bool:
        return "stalled the node" in str(await runs_of(scene.red, job["job_id"]))

    await until("an attempt fails with the reason", has_failed, 40)


async def in_log_masking(scene: Scene) -> None:
    await scene.put_secret("hog-masking")
    target = http_target(f"{scene.sink.url}/red", headers={"X-Key": "${secret:s}"})
    await scene.wait_quarantined(await scene.create("masks", target=target))


async def in_a_supervisor(scene: Scene) -> None:
    await scene.put_secret("hog-masking")
    await scene.admin.call("PUT", "/v1/teams/red", json={"target_types": ["http", "command"]})
    target = {"type": "command", "argv": ["/bin/echo", "hello"], "env": {"KEY": "${secret:s}"}}
    await scene.wait_quarantined(await scene.create("command", target=target))


async def in_a_worker(scene: Scene) -> None:
    token = await scene.admin.call("POST", "/v1/tokens", json={"name": "pool", "role": "worker"})
    (token_file := scene.root / "worker-token").write_text(token["token"])
    scene.cluster.start_worker("w1", token_file, flags=("--tag", "pool=a"))
    await scene.put_secret("hog-masking")
    target = http_target(f"{scene.sink.url}/red", headers={"X-Key": "${secret:s}"})
    await scene.wait_quarantined(await scene.create("remote", target=target, run_on={"pool": "a"}))


async def in_a_schedule(scene: Scene) -> None:
    await scene.wait_quarantined(await scene.create("hog-schedule"))


async def in_many_jobs_at_once(scene: Scene) -> None:
    await scene.put_secret("hog-masking")
    target = http_target(f"{scene.sink.url}/red", headers={"X-Key": "${secret:s}"})
    job = {"team": "red", "schedule": "@every 2s", "target": target}
    await scene.red.batch([job | {"name": f"many-{number}"} for number in range(300)])

    async def some_are_quarantined() -> bool:
        return await scene.admin.gauge("horae_jobs_quarantined", node="n1") >= 12

    await until("some jobs are quarantined", some_are_quarantined, 60)


async def with_long_destinations(scene: Scene) -> None:
    job = {"name": "long", "team": "red", "schedule": "@every 1h", "target": {"type": "noop"}}
    job |= {"notify": {"to": ["ntfy://" + "a" * 900_000]}}
    for node in scene.cluster.urls:
        assert (await scene.red.once("POST", "/v1/jobs", node=node, json=job))[0] == 422
    for number in range(10):
        secret = {"team": "red", "value": "ntfy://" + "a" * 16_000 + "?\nx"}
        await scene.red.call("PUT", f"/v1/secrets/s{number}", json=secret)
    notify = {"to": [f"${{secret:s{number}}}" for number in range(10)]}
    await scene.create("alerts", notify=notify, target=http_target("http://127.0.0.1:1/"), max_retries=0)

    async def has_tried() -> bool:
        return any("must be an e-mail address" in log.read_text() for log in scene.root.glob("*.log"))

    await until("the destinations are rejected", has_tried, 30)


async def with_costly_certificates(scene: Scene) -> None:
    root_pem, context = await asyncio.to_thread(costly_chain, scene.root)
    verified = threading.Event()

    class Handshake(BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), context.wrap_socket(self.request, server_side=True):
                verified.set()

    class Server(ThreadingTCPServer):
        """Signs in threads, because the sink notes arrival times on the test's event loop."""

        daemon_threads = True
        request_queue_size = 100

    with Server(("127.0.0.1", 0), Handshake) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            target = http_target(f"https://127.0.0.1:{server.server_address[1]}/", tls={"ca_cert": root_pem})
            job = {"team": "red", "schedule": "@every 1s", "target": target}
            await scene.red.batch([job | {"name": f"tls-{number}"} for number in range(24)])
            assert await asyncio.to_thread(verified.wait, 60), "no node has verified the chain"
            await asyncio.sleep(15)  # On a slow machine, the later handshakes time out and never reach the server.
        finally:
            await asyncio.to_thread(server.shutdown)


@pytest.fixture
def size() -> int:
    return 3


@pytest.fixture
async def scene(tmp_path: Path, sink: Sink, size: int) -> AsyncIterator[Scene]:
    (tmp_path / "sitecustomize.py").write_text(SITECUSTOMIZE)
    environment = {"PYTHONPATH": f"{tmp_path}:{os.environ['PYTHONPATH']}"}
    options = {"size": size, "flags": ("--auth", "tokens", "--allow-commands"), "environment": environment}
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(LocalCluster(tmp_path, **options))
        admin_token = cluster_token(cluster.secret_file.read_bytes().strip(), int(time.time()) + 600)
        admin = await stack.enter_async_context(Api(cluster.urls, token=admin_token))
        token = await admin.call("POST", "/v1/tokens", json={"name": "red", "role": "editor", "team": "red"})
        red = await stack.enter_async_context(Api(cluster.urls, token=token["token"]))
        await wait_balanced(admin)
        yield Scene(tmp_path, cluster, admin, red, sink)


async def worst_delay_s(scene: Scene, attacks: list[Callable[[Scene], Awaitable[None]]], after_s: int = 2) -> float:
    """Run the attacks in turn, and return another team's worst start delay until `after_s` seconds after them."""
    target = http_target(f"{scene.sink.url}/blue")
    jobs = [await create(scene.admin, f"b{n}", team="blue", schedule="@every 1s", target=target) for n in range(9)]
    first_s = int(time.time()) + 2
    for attack in attacks:
        await attack(scene)
    expected = {(job["job_id"], due_s) for job in jobs for due_s in range(first_s, int(time.time()) + after_s)}

    def delays_s() -> dict[tuple[str, int], float]:
        calls = ((one, int(datetime.fromisoformat(one.due_at).timestamp())) for one in reversed(scene.sink.requests))
        return {(one.job_id, due_s): one.arrived_s - due_s for one, due_s in calls if one.path == "blue"}

    async def all_have_arrived() -> bool:
        return expected <= delays_s().keys()

    await until("every tick of the other team has arrived", all_have_arrived, after_s + 10)
    scene.cluster.check_alive()
    assert not await scene.admin.gauge("horae_lease_expired_total", node="n1")
    for log in scene.root.glob("*.log"):
        assert "lapsed" not in log.read_text() and "hog-masking" not in log.read_text(), log
    return max(delays_s()[key] for key in expected)


@pytest.mark.parametrize("size", [1])
async def test_hogs_are_interrupted_and_their_jobs_quarantined(scene: Scene) -> None:
    await worst_delay_s(scene, [in_a_validator, in_log_masking])


@pytest.mark.long
@pytest.mark.parametrize(
    "attack",
    [
        *(in_a_validator, in_the_notifier, in_request_building, in_log_masking),
        *(in_a_supervisor, in_a_worker, in_a_schedule, in_many_jobs_at_once),
        *(with_long_destinations, with_costly_certificates),
    ],
)
async def test_a_hog_does_not_delay_another_team(scene: Scene, attack: Callable[[Scene], Awaitable[None]]) -> None:
    delay_s = await worst_delay_s(scene, [attack], after_s=10)  # Runs that were claimed ahead stall too.
    print(f"{attack.__name__}: {delay_s:.2f} s")
    assert delay_s < START_WITHIN_S
