"""The hostile-tenant workload: one team abuses the API while a well-behaved team and an admin carry on.

These attacks also run in the simulator. `chaos.live.attacks` adds those that need real HTTP, and
`chaos.checkers.isolation` checks the result.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from chaos.history.events import BYSTANDER_TEAM, HOSTILE_TEAM, Operation, OperationKind
from chaos.workload.policies import LEASE_S
from chaos.workload.requests import Call, Requests
from node.policy.resources import TeamRequest
from statemachine.model.job_spec import JobRequest, Notify
from statemachine.model.targets import HttpTarget

ADMIN = "admin"
STALL, INTERIM = "stall", "interim"
"""Target scripts: one never responds; the other streams HTTP 102 responses (in the simulator it stalls too)."""
STALL_TIMEOUT_S = 30.0
FAULT_FREE_S = 15.0
"""Duration of the full attack before the first fault is injected."""
FLOOD_S_MAX = 120.0
WARM_UP_S = 4.0
"""Time for the nodes to open sessions and acquire buckets before anything is measured."""
CONNECTIONS = 48
INTERIM_JOBS = 16
PROBE_EVERY_S = 0.5
ATTACK_EVERY_S = 5.0
MALFORMED_URLS = (
    "http://u:p[@[::1]:9/",
    "http://[::1/",
    "http://127.0.0.1:99999/",
    "http://127.0.0.1:9\\@127.0.0.1:9/",
    "http://127.0.0.1:9/\r\nHost: other",
    f"http://{'a' * 70}.invalid/",
    "http://xn--.invalid/",
    "http://\u2100.invalid/",
    "http://..:9/",
)
EXPENSIVE_SCHEDULE = ["0 0 * * *", "@every 316223999s", "@every 316223997s"]


class HostileWorkload:
    """The clients of the hostile team, the well-behaved team and the admin.

    `connect(name)` opens a connection as HOSTILE_TEAM, BYSTANDER_TEAM or ADMIN. `slots` is the cluster's total, and
    `selectors` is the number of distinct `run_on` values. Each of `more_attacks` is repeated until `stop`.
    """

    def __init__(
        self,
        connect: Callable[[str], Requests],
        *,
        sink_url: str,
        epoch_ms: int,
        slots: int,
        selectors: int,
        more_attacks: Mapping[str, Call],
    ) -> None:
        self._connect = connect
        self._sink_url = sink_url
        self._epoch_ms = epoch_ms
        self._slots = slots
        self._selectors = selectors
        self._more_attacks = more_attacks
        self._connections: list[Requests] = []
        self._flooded = asyncio.Event()
        self._stopping = False

    @property
    def operations(self) -> list[Operation]:
        return [operation for requests in self._connections for operation in requests.operations]

    def stop(self) -> None:
        """Send no more requests. The hostile jobs stay, so their load lasts through the recovery."""
        self._stopping = True

    async def work(self) -> None:
        await asyncio.sleep(WARM_UP_S)
        bystander = self._open(BYSTANDER_TEAM)
        await self._create_bystander(bystander, "early", priority=5)
        await asyncio.gather(
            self._probe(bystander),
            self._send("attack", self._malformed()),
            self._plan_expensive_backfills(),
            self._flood_then_attack(self._flood(bystander.now)),
        )

    async def wait_before_faults(self) -> None:
        """Wait until every attack has run for FAULT_FREE_S, or give up if the cluster accepts the flood too slowly."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._flooded.wait(), FLOOD_S_MAX)
        await asyncio.sleep(FAULT_FREE_S)

    async def _flood_then_attack(self, flood: Iterator[JobRequest]) -> None:
        """Create the flood of jobs, then start the other attacks, which would exhaust the team's rate limit."""
        await asyncio.gather(*(self._send("flood", flood) for _ in range(CONNECTIONS)))
        self._flooded.set()
        await asyncio.gather(*(self._repeat(name, call) for name, call in self._more_attacks.items()))

    def _open(self, name: str) -> Requests:
        self._connections.append(self._connect(name))
        return self._connections[-1]

    async def _create_bystander(self, requests: Requests, name: str, **fields: Any) -> Any:
        target = HttpTarget(url=f"{self._sink_url}/quick")
        definition = JobRequest(
            name=name, team=BYSTANDER_TEAM, target=target, schedule="@every 1s", max_retries=0, **fields
        )
        return await requests.repeat("create", _create(definition), name=name, definition=definition)

    async def _probe(self, bystander: Requests) -> None:
        """Create a low-priority job for the well-behaved team once all slots are busy, then keep sending writes."""
        admin = self._open(ADMIN)
        await asyncio.sleep(ATTACK_EVERY_S)
        # A concurrency limit keeps its runs from being dispatched ahead of time: each needs a free slot when due.
        job = await self._create_bystander(bystander, "late", priority=0, max_concurrent=100)
        while job is not None and not self._stopping:
            await bystander.repeat("run_now", _run_now(job.job_id, bystander.key()), job_id=job.job_id)
            await admin.repeat("quota", lambda api: api.teams.put("unused", TeamRequest()), subject="unused")
            await asyncio.sleep(PROBE_EVERY_S)

    def _definition(self, attack: str, number: int, script: str, **fields: Any) -> JobRequest:
        fields.setdefault("target", HttpTarget(url=f"{self._sink_url}/{script}"))
        name = f"{attack}-{number}"
        return JobRequest(
            name=name, team=HOSTILE_TEAM, priority=9, timeout_s=STALL_TIMEOUT_S, lease_s=LEASE_S, **fields
        )

    def _flood(self, now: Callable[[], float]) -> Iterator[JobRequest]:
        """Yield valid jobs: more hanging ones than there are slots, then many that no node can run."""

        def now_text() -> str:
            return datetime.fromtimestamp(self._epoch_ms / 1000 + now(), UTC).isoformat(timespec="milliseconds")

        for number in range(INTERIM_JOBS):
            yield self._definition("interim-responses", number, INTERIM, run_at=now_text())
        for number in range(4):
            yield self._definition("growing-backlog", number, STALL, schedule="@every 1s")
        for number in range(self._slots * 6 // 5):
            yield self._definition("hanging-target", number, STALL, run_at=now_text(), backoff_base_s=1.0)
        for number in range(self._selectors):
            yield self._definition("distinct-run-on", number, "quick", run_at=now_text(), run_on={"host": f"h{number}"})

    def _malformed(self) -> Iterator[JobRequest]:
        """Yield jobs that the server may reject or accept, as long as they do no harm."""
        for number, url in enumerate(MALFORMED_URLS):
            notify = Notify(url=url, on=("late",), late_s=0.0)
            yield self._definition("malformed-notify", number, "quick", schedule="@every 5s", notify=notify)
            yield self._definition("malformed-target", number, "", schedule="@every 5s", target=HttpTarget(url=url))

    async def _send(self, kind: OperationKind, definitions: Iterator[JobRequest]) -> None:
        requests = self._open(HOSTILE_TEAM)
        while not self._stopping and (definition := next(definitions, None)) is not None:
            await requests.repeat(kind, _create(definition), name=definition.name.rpartition("-")[0])

    async def _plan_expensive_backfills(self) -> None:
        name = "expensive-backfill"
        definition = self._definition(name, 0, "quick", schedule=EXPENSIVE_SCHEDULE, tz="UTC")
        job = await self._open(HOSTILE_TEAM).repeat("attack", _create(definition), name=name)
        if job is not None:
            await self._repeat(name, lambda api: api.backfills.plan(job.job_id, from_ms=0, to_ms=self._epoch_ms))

    async def _repeat(self, name: str, call: Call) -> None:
        requests = self._open(HOSTILE_TEAM)
        while not self._stopping:
            await requests.repeat("attack", call, name=name)
            await asyncio.sleep(ATTACK_EVERY_S)


def _create(definition: JobRequest) -> Call:
    return lambda api: api.jobs.create(definition, idempotency_key=definition.name)


def _run_now(job_id: str, key: str) -> Call:
    return lambda api: api.jobs.run_now(job_id, args=None, overlap_policy=None, idempotency_key=key)
