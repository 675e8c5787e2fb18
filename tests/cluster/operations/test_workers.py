"""A real `horae worker` process joins, runs commands and callbacks, survives failures, and is locked out again."""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.api import Api, Json
from horae.server.worker import EXIT_REJECTED
from node.base.access_keys import cluster_token
from node.base.keyring import read_keyring
from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae
from tests.support.cluster.conditions import RARE_SCHEDULE, create, final_runs_of, http_target, until
from tests.support.cluster.sink import RecordedRequest, Sink
from tests.support.docker_engine import IMAGE, engine_request
from tests.support.executor.proxy import Tinyproxy, tinyproxy

ON_WORKER = {"schedule": RARE_SCHEDULE, "run_on": {"pool": "test"}}


async def test_worker_keeps_its_attempt_through_a_silent_member_and_a_restart(
    cluster: LocalCluster, api: Api, sink: Sink, tmp_path: Path
) -> None:
    token = await create_token(api)
    (token_file := tmp_path / "token").write_text(token["token"])
    flags = ("--allow-commands", "--data-dir", str(cluster.secret_file.parent / "w1"))
    leader = (await api.call("GET", "/v1/cluster"))["leader"]
    first, other = (name for name in cluster.places if name != leader)
    cluster.start_worker("w1", token_file, join=[first], flags=flags)
    await cluster.wait_ready("w1")

    await api.call("PUT", "/v1/secrets/key", json={"value": "hunter2-hunter2"})
    callback = await create(api, "callback", target=http_target(sink.url + "/${secret:key}"), **ON_WORKER)
    await api.call("POST", f"/v1/jobs/{callback['job_id']}:run")
    [run] = await final_runs_of(api, callback["job_id"])
    assert (run["state"], run["attempts"][0]["node"], sink.requests[0].path) == ("succeeded", "w1", "hunter2-hunter2")

    script = f"echo before $KEY; while [ ! -e {tmp_path}/go ]; do sleep 0.1; done; echo after"
    target = {"type": "command", "argv": ["sh", "-c", script], "env": {"KEY": "${secret:key}"}}
    command = await create(api, "command", target=target, timeout_s=300, **ON_WORKER)
    path = f"/v1/runs/{(await api.call('POST', '/v1/jobs/' + command['job_id'] + ':run'))['run_id']}/log"

    async def has_output() -> bool:
        return "before" in (await api.text(path, node=other))[1]

    async def has_moved() -> bool:
        return cluster.log_tail("w1", 100).count("connected to member") >= 2

    await until("the output of the running command is readable", has_output, 30)
    cluster.pause(first)
    await until("the worker uses another member", has_moved, 30)
    cluster.resume(first)
    await cluster.kill("w1", parent_only=True)
    cluster.start_worker("w1", token_file, flags=flags)
    await cluster.wait_ready("w1")
    drained = await api.call("POST", "/v1/cluster:drain", json={"node": "w1"})
    assert (drained["draining"], drained["claims"]) == (True, 1)
    waiting = asyncio.create_task(horae("cluster", "drain", "w1", "--wait", "--server", cluster.urls[other]))

    async def is_waiting() -> bool:
        return [one["outcome"] for one in await api.pages("/v1/audit?verb=drain")].count("ok") == 2

    await until("the CLI has drained the worker too", is_waiting, 30)
    (tmp_path / "go").touch()
    assert (await waiting)[0] == 0
    [run] = await final_runs_of(api, command["job_id"])
    assert (run["state"], run["attempt"]) == ("succeeded", 1)

    await api.call("DELETE", f"/v1/tokens/{token['token_id']}")
    assert await cluster.wait_exit("w1") == EXIT_REJECTED
    assert "Traceback" not in cluster.log_tail("w1", 100)
    for node in cluster.places:
        status, text = await api.text(path, node=node)
        assert (status, text.split()[::2]) == (200, ["before", "after"])
        assert "hunter2" not in text
        events = (await api.text(f"{path}?follow=1", node=node))[1]
        assert (events.count("before"), events.count("after"), "incomplete" in events) == (1, 1, False)


async def create_token(api: Api) -> Json:
    return await api.call("POST", "/v1/tokens", json={"name": "w", "role": "worker", "tags": {"pool": "test"}})


async def test_target_completes_asynchronously_after_its_worker_is_killed(sink: Sink, tmp_path: Path) -> None:
    async def accept(request: RecordedRequest) -> int:
        return 202

    sink.respond, sink.headers = accept, {"Horae-Completion": "async"}
    async with LocalCluster(tmp_path, size=1, flags=("--auth", "tokens")) as cluster:
        admin = cluster_token(read_keyring(cluster.secret_file).cluster_secret.primary, int(time.time()) + 300)
        async with Api(cluster.urls, token=admin) as api:
            cluster.start_worker("w1", await write_token(api, tmp_path))
            target = http_target(sink.url, heartbeat_s=120)
            job = await create(api, "async", target=target, timeout_s=600, **ON_WORKER)
            path = f"/v1/runs/{(await api.call('POST', '/v1/jobs/' + job['job_id'] + ':run'))['run_id']}"

            async def is_leased() -> bool:
                return "lease_until" in await api.call("GET", path)

            await until("the target holds the lease", is_leased, 60)
            await cluster.kill("w1")
            [request] = sink.requests
            named = {url.partition("/v1/")[0] for url in request.headers["Horae-Callback-Urls"].split()}
            assert named == set(cluster.urls.values())
            async with Api({"run": request.callback_url}, token=request.completion_token) as callback:
                report = {"fence_token": request.token}
                await callback.call("POST", ":heartbeat", json=report)
                await callback.call("POST", ":complete", json=report | {"outcome": "succeeded", "output": "312 rows"})
            run = await api.call("GET", path)
            assert [(one["node"], one["outcome"]) for one in run["attempts"]] == [("w1", "succeeded")]
            assert await api.text(f"{path}/log", node="n1") == (200, "312 rows")


@pytest.mark.long
async def test_container_on_a_worker_survives_its_restart_and_can_be_cancelled(
    docker_socket: str, tmp_path: Path
) -> None:
    async def containers() -> list[Json]:
        return list(await asyncio.to_thread(engine_request, docker_socket, "GET", "/containers/json?all=1"))

    async def wait_for_log(expected: str) -> None:
        async def has_log() -> bool:
            return await api.text(f"{path}/log", node="n1") == (200, expected)

        await until(f"the log is {expected!r}", has_log, 60)

    async with LocalCluster(tmp_path, size=1) as cluster, Api(cluster.urls) as api:
        token_file = await write_token(api, tmp_path)
        flags = ("--docker-socket", f"unix://{docker_socket}", "--data-dir", str(tmp_path / "w1"))
        cluster.start_worker("w1", token_file, flags=flags)
        await api.call("PUT", "/v1/secrets/key", json={"value": "hunter2-hunter2"})
        script = "trap 'echo away' USR1; echo ${#KEY}; while :; do sleep 600 & wait; done"
        target = {"type": "container", "image": IMAGE, "command": ["sh", "-c", script], "network": "none"}
        target |= {"env": {"KEY": "${secret:key}"}}
        job = await create(api, "container", target=target, timeout_s=600, kill_grace_s=1, **ON_WORKER)
        path = f"/v1/runs/{(await api.call('POST', '/v1/jobs/' + job['job_id'] + ':run'))['run_id']}"
        await wait_for_log("15\n")
        [held] = await containers()
        await cluster.kill("w1", parent_only=True)
        await asyncio.to_thread(engine_request, docker_socket, "POST", f"/containers/{held['Id']}/kill?signal=USR1")
        cluster.start_worker("w1", token_file, flags=flags)
        await wait_for_log("15\naway\n")
        await api.call("POST", f"{path}:cancel")
        [run] = await final_runs_of(api, job["job_id"])
        assert [(one["node"], one["outcome"]) for one in run["attempts"]] == [("w1", "cancelled")]
        await wait_for_log("15\naway\n")
        assert await containers() == []


async def write_token(api: Api, folder: Path) -> Path:
    token = await create_token(api)
    (token_file := folder / "token").write_text(token["token"])
    return token_file


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[Tinyproxy]:
    with tinyproxy(tmp_path) as running:
        yield running


@pytest.mark.long
async def test_local_workers_run_callbacks_and_stop_with_their_member(
    sink: Sink, proxy: Tinyproxy, tmp_path: Path
) -> None:
    flags = "--local-workers", "1", "--proxy", proxy.url
    async with LocalCluster(tmp_path, size=1, flags=flags) as cluster, Api(cluster.urls) as api:

        async def available(other_token_than: str = "") -> Json | None:
            workers = await api.pages("/v1/cluster/workers")
            return next(
                (one for one in workers if one["state"] == "available" and one["token_id"] != other_token_than), None
            )

        first = await until("the local worker is available", available, 30)
        await api.call("DELETE", f"/v1/tokens/{first['token_id']}")
        await until("it is restarted with a new token", lambda: available(first["token_id"]), 60)
        job = await create(api, "callback", schedule=RARE_SCHEDULE, target=http_target(sink.url))
        await api.call("POST", f"/v1/jobs/{job['job_id']}:run")
        [run] = await final_runs_of(api, job["job_id"])
        assert (run["state"], run["attempts"][0]["node"]) == ("succeeded", "n1-w1")
        assert proxy.requests() == [f"POST {sink.url}/"]
        await cluster.stop("n1")
        log = cluster.log_tail("n1", 100)
        assert "draining the worker" in log and "Traceback" not in log and "failed to end the session" not in log


async def test_a_long_log_of_a_worker_is_kept_up_to_its_setting(tmp_path: Path) -> None:
    setting = ("--attempt-log-mib", "20")
    async with LocalCluster(tmp_path, size=1, flags=setting) as cluster, Api(cluster.urls) as api:
        (token_file := tmp_path / "token").write_text((await create_token(api))["token"])
        cluster.start_worker("w1", token_file, flags=("--allow-commands", *setting))
        await cluster.wait_ready("w1")
        target = {"type": "command", "argv": ["sh", "-c", "yes | head -c 18000000"]}
        job = await create(api, "long", target=target, **ON_WORKER)
        await api.call("POST", f"/v1/jobs/{job['job_id']}:run")
        [run] = await final_runs_of(api, job["job_id"])
        status, text = await api.text(f"/v1/runs/{run['run_id']}/log", node="n1")
    assert (status, len(text)) == (200, 18_000_000)
