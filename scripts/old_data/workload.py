"""What is stored in a cluster: settings, finished runs, and work in progress. A build gets the features that it has."""

import asyncio
import time

from bench.harness.api import Json
from scripts.old_data.client import Client
from scripts.old_data.definitions import NEVER, NOOP, SECRET, idle_jobs, known_fields
from tests.support.cluster.conditions import api_time, http_target

SECRET_VALUES = {"billing": "open-sesame-for-billing", "search": "another-value-for-search"}
"""The value of each team's secret `api-key`."""
BACKOFF_S = 120
"""The wait of the retrying run. The cluster stops before it is over."""
DAY_S = 86_400
POLL = "/v1/applications/shop:poll"
TASK_WORKER = {"worker": "web1-4711", "team": "billing", "release": "v1"}


def shell(script: str) -> Json:
    return {"type": "command", "argv": ["/bin/sh", "-c", script], "env": {"KEY": SECRET}}


class Workload:
    def __init__(self, client: Client, version: int, address: str) -> None:
        """`address` is the receiver's HOST:PORT."""
        self._client = client
        self._version = version
        self._address = address
        self._polls = 0

    def _http(self, path: str) -> Json:
        return http_target(f"http://{self._address}{path}", headers={"X-Key": SECRET})

    async def store_settings(self) -> dict[str, str]:
        """Store teams, secrets, calendars, groups and tokens. Return the tokens by name."""
        client = self._client
        types = ["command", "container", "grpc", "http", "kubernetes", "noop"]
        billing = known_fields(
            self._version,
            {"max_concurrent": 200, "weight": 3, "max_jobs": 500, "keep_days": 200},
            since_4={"target_types": types, "namespaces": ["batch"]},
            since_6={"target_types": [*types, "task"]},
        )
        await client.put("/v1/teams/billing", **billing)
        notify = {"url": f"http://{self._address}/told", "on": ["dead"], "signing_secret": "the team's signing key"}
        await client.put("/v1/teams/search", weight=2, keep_runs=100, notify=notify)
        for team, value in SECRET_VALUES.items():
            await client.put("/v1/secrets/api-key", team=team, value="replaced at once")
            await client.put("/v1/secrets/api-key", team=team, value=value)
        await client.put("/v1/calendars/holidays", days=["2030-12-25"])
        await client.put("/v1/calendars/holidays", days=["2030-12-25", "2031-12-24/2032-01-01"], tz="Europe/Berlin")
        await client.put("/v1/calendars/closed", days=["2026-01-02"])
        if self._version >= 5:
            await client.put("/v1/groups/database", team="billing", max_concurrent=1, max_per_s=50)
            await client.put("/v1/groups/frozen", team="billing", max_concurrent=2, paused=True)
        return await self._create_tokens()

    async def _create_tokens(self) -> dict[str, str]:
        requests: dict[str, Json] = {
            "admin": {"role": "admin"},
            "search-editor": {"role": "editor", "team": "search"},
            "viewer": {"role": "viewer", "expires_at": api_time(time.time() + 30 * DAY_S)},
            "revoked": {"role": "operator"},
        }
        if self._version >= 4:
            requests["worker"] = {"role": "worker", "tags": {"pool": "edge"}}
        tokens = {name: await self._client.post("/v1/tokens", name=name, **body) for name, body in requests.items()}
        await self._client.api.call("DELETE", f"/v1/tokens/{tokens['revoked']['token_id']}")
        return {name: token["token"] for name, token in tokens.items()}

    async def store_idle_jobs(self) -> None:
        client = self._client
        for name, fields in idle_jobs(self._version, self._address).items():
            await client.create(name, **fields)
        await client.create("paused", team="search", labels={"env": "test"})
        pause = known_fields(
            self._version, {"reason": "reindexing"}, since_5={"until": api_time(time.time() + 30 * DAY_S)}
        )
        await client.post(f"{client.path('paused')}:pause", **pause)

    async def store_history(self, prefix: str) -> None:
        """Store jobs whose names start with `prefix`, and finish their runs in every way."""
        steps = [self._successes, self._failures, self._ticks, self._edits, self._backfill]
        await asyncio.gather(*(step(prefix) for step in steps))

    async def _successes(self, prefix: str) -> None:
        client = self._client
        await client.create(f"{prefix}-report", target=self._http("/ok"), labels={"env": "prod"})
        await client.run(f"{prefix}-report", "succeeded", args={"month": 1})
        await client.create(f"{prefix}-index", team="search", target=self._http("/ok"))
        await client.run(f"{prefix}-index", "succeeded")
        await client.create(f"{prefix}-command", target=shell("echo short; seq 10000"))
        await client.run(f"{prefix}-command", "succeeded")
        await client.create(f"{prefix}-cancelled", run_on={"gpu": "yes"})
        await client.post(f"/v1/runs/{await client.run(f'{prefix}-cancelled')}:cancel", reason="not needed")
        if self._version >= 4:
            await client.create(f"{prefix}-all-nodes", all_nodes=True, run_on={"zone": "eu"})
            await client.run(f"{prefix}-all-nodes", "succeeded")
            await client.create(f"{prefix}-on-worker", run_on={"pool": "edge"}, target=self._http("/ok"))
            await client.run(f"{prefix}-on-worker", "succeeded")

    async def _failures(self, prefix: str) -> None:
        client, name = self._client, f"{prefix}-dead"
        await client.create(name, target=self._http("/fail"), max_retries=1, backoff_base_s=0.1)
        redriven, dismissed, _ = [await client.run(name, "dead") for _ in range(3)]
        await client.post(f"/v1/runs/{redriven}:redrive")
        await client.wait_for(f"/v1/runs/{redriven}", state="dead", attempt=4)
        if self._version >= 4:
            await client.post(f"/v1/runs/{dismissed}:dismiss")
        await client.create(f"{prefix}-timeout", target=self._http("/hang"), timeout_s=0.3, max_retries=0)
        await client.run(f"{prefix}-timeout", "dead")
        await client.create(f"{prefix}-exit", target=shell("echo broken; exit 3"), max_retries=0, pause_on_failure=1)
        await client.run(f"{prefix}-exit", "dead")
        await client.wait_for(client.path(f"{prefix}-exit"), state="paused")

    async def _ticks(self, prefix: str) -> None:
        client = self._client
        soon = api_time(time.time() + 2)
        await client.create(f"{prefix}-three-ticks", schedule="@every 1s", max_runs=3, jitter_s=0.5)
        await client.create(f"{prefix}-one-off", schedule=None, run_at=soon, target=self._http("/ok"))
        await client.create(f"{prefix}-self-deleting", schedule=None, run_at=soon, after_completion="delete")
        await client.create(f"{prefix}-too-late", schedule=None, run_at=soon, run_on={"gpu": "yes"}, start_deadline_s=1)
        await client.create(
            f"{prefix}-overlapping",
            schedule="@every 1s",
            ends_at=api_time(time.time() + 5),
            overlap_policy="skip",
            target=shell("sleep 2.5"),
        )
        await client.wait_for_runs(f"{prefix}-three-ticks", "succeeded", 3)
        await client.wait_for_runs(f"{prefix}-too-late", "skipped")
        await client.wait_for_runs(f"{prefix}-overlapping", "skipped")

    async def _edits(self, prefix: str) -> None:
        client, name = self._client, f"{prefix}-edited"
        await client.create(name, labels={"env": "test"})
        await client.run(name, "succeeded")
        await client.edit(name, labels={"env": "staging"}, target=self._http("/ok"))
        await client.run(name, "succeeded")
        await client.edit(name, schedule="0 4 29 2 *", priority=2)
        await client.post(f"{client.path(name)}:pause", reason="for a moment")
        await client.post(f"{client.path(name)}:resume")
        if self._version >= 5:
            await client.post(f"{client.path(name)}:rollback", to_version=2)
        await client.create(f"{prefix}-deleted", target=self._http("/fail"), max_retries=0)
        await client.run(f"{prefix}-deleted", "dead")
        await client.api.call("DELETE", client.path(f"{prefix}-deleted"))

    async def _backfill(self, prefix: str) -> None:
        name = f"{prefix}-backfilled"
        await self._client.create(name, exclude_calendars=["closed"])
        await self._start_backfill(name, args={"late": True})
        await self._client.wait_for_runs(name, "succeeded", 3)

    async def _start_backfill(self, name: str, **fields: object) -> None:
        """Backfill the leap days of 2016, 2020 and 2024."""
        period = {"from": "2016-01-01T00:00:00Z", "to": "2025-01-01T00:00:00Z"}
        await self._client.post(f"{self._client.path(name)}:backfill", **period, **fields)

    async def start_work(self, last_member: str) -> None:
        """Leave runs waiting, retrying and running. Attempts run on `last_member`, which cannot report their end."""
        steps = [self._waiting(), self._asynchronous(), self._running(last_member)]
        if self._version >= 6:
            steps.append(self._tasks())
        await asyncio.gather(*steps)

    async def _waiting(self) -> None:
        client = self._client
        await client.create("live-ticking", schedule="@every 5s", misfire_policy="catch_up", target=self._http("/ok"))
        await client.create("live-waiting", run_on={"disk": "ssd"}, target=self._http("/ok"), args="first")
        await client.run("live-waiting")
        await client.edit("live-waiting", args="second")
        await client.run("live-waiting", args="own")
        await client.create("live-backfilling", run_on={"disk": "ssd"}, target=self._http("/ok"))
        await self._start_backfill("live-backfilling", overlap_policy="queue_all")
        await client.create("live-one-off", schedule=None, run_at=api_time(time.time() + BACKOFF_S), target=NOOP)
        await client.create("live-retrying", target=self._http("/fail"), backoff_base_s=BACKOFF_S, backoff_jitter=0)
        await client.run("live-retrying", "retrying")
        notify = {"url": f"http://{self._address}/notify", "signing_secret": SECRET}
        await client.create("notifying", target=self._http("/fail"), max_retries=0, notify=notify)
        await client.run("notifying", "dead")
        if self._version >= 4:
            await client.create(
                "live-all-nodes", all_nodes=True, run_on={"zone": "eu"}, target=self._http("/async"), timeout_s=DAY_S
            )
            await client.run("live-all-nodes", "running")
        if self._version >= 5:
            await client.create("live-frozen", group="frozen", target=self._http("/ok"))
            await client.run("live-frozen")
        if self._version >= 7:
            # A refusal slows its team's other calls to the receiver, and this team has few.
            backoff = {"backoff_base_s": BACKOFF_S, "backoff_jitter": 0}
            await client.create("live-refused", team="search", target=self._http("/busy"), **backoff)
            await client.wait_for(f"/v1/runs/{await client.run('live-refused')}", state="queued", attempt=2)

    async def _asynchronous(self) -> None:
        """Start runs that their target completes later, and queue others behind them."""
        client = self._client
        later = {"target": self._http("/async"), "timeout_s": DAY_S}
        for policy in ("queue_all", "queue_one"):
            await client.create(f"live-{policy}", overlap_policy=policy, **later)
            await client.run(f"live-{policy}", "running")
            await client.run(f"live-{policy}")
        await client.run("live-queue_all")
        await client.create("live-replace", overlap_policy="replace", **later)
        await client.run("live-replace", "running")
        if self._version >= 5:
            await client.create("live-group-holder", group="database", **later)
            await client.run("live-group-holder", "running")
            await client.create("live-group-waiter", group="database", target=self._http("/ok"))
            await client.run("live-group-waiter")

    async def _running(self, member: str) -> None:
        client = self._client
        common = known_fields(self._version, {"run_on": {"host": member}, "timeout_s": 3600}, since_4={"lease_s": 10})
        jobs = {
            "live-call": {"target": self._http("/hang")},
            "live-command": {"target": shell('echo started; [ "$HORAE_ATTEMPT" != 1 ] || sleep 600')},
        }
        if self._version >= 4:
            jobs["live-at-most-once"] = {"target": self._http("/hang"), "delivery": "at_most_once"}
        for name, fields in jobs.items():
            await client.create(name, **common, **fields)
            await client.run(name, "running")

    async def _tasks(self) -> None:
        client = self._client
        task = {"type": "task", "application": "shop", "task": "remind"}
        await client.put(
            "/v1/applications/shop",
            team="billing",
            release="v1",
            tasks=[{"name": "remind", "max_concurrent": 5}],
            schedules=[{"name": "shop.remind", "target": task, **NEVER}],
        )
        await client.create("live-task", target=task, timeout_s=DAY_S, lease_s=3600)
        finished = await self._take_task()
        await client.post(POLL, **TASK_WORKER, results=[finished | {"outcome": "succeeded", "result": {"sent": 2}}])
        running = await self._take_task()
        await client.post(POLL, **TASK_WORKER, heartbeats=[running | {"progress": "1 of 2"}])
        await client.run("live-task", args={"customer": 3})
        if self._version >= 7:
            await self._paused_task()

    async def _paused_task(self) -> None:
        client = self._client
        await client.put("/v1/applications/mail", team="billing", release="v1", tasks=[{"name": "send"}])
        await client.create(
            "task-in-a-queue", target={"type": "task", "application": "mail", "task": "send", "queue": "bulk"}
        )
        await client.post("/v1/applications/mail/tasks/send:pause", team="billing", reason="the server is down")

    async def _take_task(self) -> Json:
        self._polls += 1
        await self._client.run("live-task", args={"customer": self._polls})
        poll = {"tasks": ["remind"], "capacity": 1, "sequence": self._polls, "wait_s": 10}
        [run] = (await self._client.post(POLL, **TASK_WORKER, **poll))["runs"]
        return {"run_id": run["run_id"], "fence_token": run["fence_token"]}
