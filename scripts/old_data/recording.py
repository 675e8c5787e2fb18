"""Make one data set: run three nodes of a released build, fill them, back them up, and stop them one by one."""

import asyncio
import json
import lzma
import os
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any

from bench.harness.api import Api, Json
from node.launcher.cluster import LocalCluster
from scripts.old_data.answers import record_answers
from scripts.old_data.builds import Build
from scripts.old_data.client import WAIT_S, Client, post_with_key
from scripts.old_data.definitions import NEVER, NOOP
from scripts.old_data.receiver import Receiver, serving
from scripts.old_data.workload import BACKOFF_S, SECRET_VALUES, Workload
from tests.support.cluster.conditions import api_time, until

PORTS = range(17_901, 17_907)
"""The members' addresses are stored too. No test cluster uses these ports, so a converted node cannot reach one."""
ARCHIVE_AFTER_S = 30
MESSAGE_S = 0.12
"""Time for a member to log an entry and pass it on. It is too short for an election to start."""
SETTLE_S = 4.0
"""Time for the jobs' statistics and health to follow their runs."""


class Recording:
    def __init__(self, build: Build, scratch: Path) -> None:
        self._build = build
        self._scratch = scratch
        self._environment = build.check_out(scratch / "source")
        self._cluster = LocalCluster(
            scratch / "cluster", environment=self._environment, program=build.program, ports=PORTS
        )
        self._address = f"127.79.0.{10 + build.version}:17900"
        self._receiver = Receiver()
        self._facts: Json = {"commit": build.commit, "receiver": self._address, "secret_values": SECRET_VALUES}
        self._answers: dict[str, Any] = {}

    async def write(self, folder: Path) -> None:
        async with serving(self._address, self._receiver.answer):
            try:
                await self._start()
                token = await self._horae("token", "bootstrap", "--cluster-secret-file", self._cluster.secret_file)
                async with Api(self._cluster.urls, token=token) as api:
                    await self._fill(Client(api))
                await self._back_up()
                await self._stop()
            finally:
                await self._cluster.close()
        self._save(folder)

    async def _start(self) -> None:
        flags = ["--auth", "tokens", "--allow-commands", "--tag", "zone=eu"]
        if self._build.version >= 4:
            flags += ["--archive-after-s", str(ARCHIVE_AFTER_S), "--archive-wait-s", "5", "--shutdown-timeout", "1"]
        for name in self._cluster.places:
            self._cluster.start(name, flags=[*flags, "--tag", f"host={name}"])
        await self._cluster.wait_ready(*self._cluster.places, timeout_s=WAIT_S)

    async def _horae(self, *arguments: str | Path, **settings: str) -> str:
        """Run the build's CLI, and return its output."""
        command = [*self._build.program, *arguments]
        environment = {**os.environ, **self._environment, "XDG_CONFIG_HOME": str(self._scratch), **settings}
        return (await asyncio.to_thread(subprocess.check_output, command, env=environment, text=True)).strip()

    async def _fill(self, client: Client) -> None:
        version = self._build.version
        workload = Workload(client, version, self._address)
        if version >= 4:
            await client.wait_for("/v1/cluster", cluster_version=version)
        self._facts["tokens"] = await workload.store_settings()
        if version >= 4:
            token_file = self._scratch / "worker.token"
            token_file.touch(0o600)
            token_file.write_text(self._facts["tokens"]["worker"])
            self._cluster.start_worker("w1", token_file, flags=["--tag", "pool=edge"])
        await workload.store_history("old")
        await workload.store_idle_jobs()
        await self._store_idempotent_requests(client)
        await self._make_last_member_lead(client)
        if version >= 4:
            await self._wait_for_archive(client)
        self._facts["retry_due_s"] = time.time() + BACKOFF_S
        await asyncio.gather(workload.store_history("new"), workload.start_work(self._build.stop_order[-1]))
        await asyncio.sleep(SETTLE_S)
        self._answers = await record_answers(client.api, version, client.job_ids.values())
        self._facts["job_ids"] = client.job_ids

    async def _store_idempotent_requests(self, client: Client) -> None:
        await client.create("run-with-key")
        deleted = {"name": "deleted-with-key", "target": NOOP, "run_at": api_time(time.time() + 1)}
        requests: list[Json] = [
            {"path": "/v1/jobs", "key": "create-2", "body": deleted | {"after_completion": "delete"}},
            {"path": "/v1/jobs", "key": "create-1", "body": {"name": "created-with-key", "target": NOOP, **NEVER}},
            {"path": f"{client.path('run-with-key')}:run", "key": "run-1", "body": {"args": {"n": 1}}},
        ]
        for request in requests:
            request["answer"] = await post_with_key(self._cluster.urls["n1"], self._facts["tokens"]["admin"], request)
        self._facts["idempotent_requests"] = requests

    async def _make_last_member_lead(self, client: Client) -> None:
        leader = self._build.stop_order[-1]
        if (await client.api.call("GET", "/v1/cluster"))["leader"] != leader:
            await client.post("/v1/cluster:transfer", to=leader)
            await client.wait_for("/v1/cluster", leader=leader)

    async def _wait_for_archive(self, client: Client) -> None:
        async def has_files() -> bool:
            return bool((await client.api.call("GET", "/v1/cluster"))["archive"]["runs"])

        await asyncio.sleep(ARCHIVE_AFTER_S)
        await until("archived runs", has_files, 2 * WAIT_S)

    async def _back_up(self) -> None:
        folder = self._scratch / "backup"
        folder.mkdir()
        settings = {"HORAE_URL": self._cluster.urls["n1"], "HORAE_TOKEN": self._facts["tokens"]["admin"]}
        await self._horae("cluster", "backup", folder / "horae.backup", **settings)

    async def _stop(self) -> None:
        """Stop the members, with an acknowledged write before each of the last two stops."""
        cluster = self._cluster
        first, second, last = self._build.stop_order
        await cluster.stop(first)
        async with Api({last: cluster.urls[last]}, token=self._facts["tokens"]["admin"]) as api:
            client = Client(api)
            await client.create("written-without-one-member")
            await client.run("written-without-one-member", "succeeded")
            await client.create("written-last")
            if self._build.ending == "killed during a write":
                await self._kill_during_write(client, second, last)
        if self._build.ending == "stopped":
            await cluster.stop(second)
            await cluster.stop(last)
        else:
            await cluster.kill(second, last)
        self._facts["stopped_s"] = time.time()
        self._facts["late_job_ids"] = client.job_ids

    async def _kill_during_write(self, client: Client, follower: str, leader: str) -> None:
        """Have a write acknowledged that `follower` has logged, but only `leader` has applied."""
        cluster = self._cluster
        cluster.pause(follower)
        write = asyncio.create_task(client.create("written-during-a-kill"))
        await asyncio.sleep(MESSAGE_S)
        cluster.pause(leader)
        cluster.resume(follower)
        await asyncio.sleep(MESSAGE_S)
        cluster.pause(follower)
        cluster.resume(leader)
        await write

    def _save(self, folder: Path) -> None:
        places = self._cluster.places
        indexes = {name: self._build.applied_index(place.data_dir, self._environment) for name, place in places.items()}
        facts = self._facts | {
            "applied_indexes": indexes,
            "completion_tokens": self._receiver.completion_tokens,
            "pending_notifications": sorted(self._receiver.refused_notifications),
        }
        if facts["stopped_s"] >= facts["retry_due_s"]:
            raise RuntimeError("the retrying run became due before the stop; try again on an idle machine")
        if self._build.ending == "killed during a write" and len(set(indexes.values())) < len(indexes):
            raise RuntimeError(f"two members ended at the same index ({indexes}); try again")
        folder.mkdir(parents=True)
        (folder / "facts.json").write_text(json.dumps(facts, indent=2, sort_keys=True) + "\n")
        (folder / "answers.json.xz").write_bytes(lzma.compress(json.dumps(self._answers, indent=1).encode()))
        shutil.copyfile(self._cluster.secret_file, folder / "secret")
        _pack(folder / "directories.tar.xz", self._cluster.secret_file.parent, *places)
        _pack(folder / "backup.tar.xz", self._scratch / "backup", ".")


def _pack(archive: Path, folder: Path, *names: str) -> None:
    # Most of data.mdb is a hole, which must keep its length.
    options = ["--sparse", "--owner=0", "--group=0", "--numeric-owner", "--exclude=*.sock"]
    subprocess.run(["tar", "-cJf", archive, *options, "-C", folder, *names], check=True)
