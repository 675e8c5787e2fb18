"""`make soak`: run a steady load with occasional faults on real nodes, and check that nothing grows or gets lost.

The run has three rounds with the same faults. The first fills caches, logs and retention periods. The median of each
resource in the third is compared with that in the second.
"""

import asyncio
import itertools
import json
import random
import shutil
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median

import click

from bench.harness.api import Api, Json, Refused
from bench.harness.jobs import REALISTIC_SECRETS, create_jobs, names, realistic_fields
from bench.harness.receiver import Receiver, run_receiver
from horae.cli.support.options import POSITIVE_DURATION
from node.launcher.cluster import LocalCluster
from node.launcher.process import run_horae, running_processes
from tests.support.paths import ROOT

MIB = 1024 * 1024
FULL_MINUTES = 90
ROUNDS = 3
SAMPLE_EVERY_S = 5.0
ONE_OFF_EVERY_S = 2.0
OUTAGES_S = (2.0, 12.0)
"""The range of a fault's duration, from below an election to above a session's TTL."""
SURVIVORS = ("n1", "n2", "w1")
"""These are paused but never restarted, because a restart would hide a leak."""
FAULTS = (
    ("lead", "n3"),
    ("kill", "n3"),
    ("lead", "n2"),
    ("kill", "w2"),
    ("pause", "n2"),
    ("lead", "n1"),
    ("pause", "w1"),
)
GROWTH_MAX = {"memory (MiB)": 5.0, "descriptors": 5.0, "data (MiB)": 1.0, "file (MiB)": 4.0}
"""Tolerance between two rounds. That of the data includes the audit log, which keeps an entry per one-off job."""
NODE_FLAGS = (
    *("--allow-commands", "--tag=pool=members"),
    *("--raft-log-mib=1", "--log-mib=4", "--archive-after-s=30", "--archive-wait-s=5"),
)
"""The limits are low, so that the first round reaches them."""
MEMBERS, WORKERS = {"pool": "members"}, {"pool": "workers"}

Usage = dict[tuple[str, str], float]
"""Amounts by owner and resource, such as ("n1", "descriptors")."""


def recurring_jobs(receiver: Receiver) -> dict[str, tuple[int, Json]]:
    """Return the number and the fields of each kind of job. Each job runs every 20 seconds."""
    https = realistic_fields(0, receiver.url(delay_s=0.05, https_host="localhost"))

    def shell(script: str) -> Json:
        return {"target": {"type": "command", "argv": ["sh", "-c", script]}, "run_on": MEMBERS}

    alerts = {"on": ["failed", "recovered"], "url": receiver.url("alerts")}
    return {
        "member": (100, {**https, "run_on": MEMBERS}),
        "worker": (100, {**https, "run_on": WORKERS}),
        "group": (6, {"target": receiver.target(delay_s=1.5), "group": "database"}),
        "command": (6, shell("seq 500")),
        "retry": (3, {**shell('test "$HORAE_ATTEMPT" -gt 1'), "backoff_base_s": 1, "notify": alerts}),
    }


def process_usage(name: str, pid: int, data_dir: Path) -> Usage:
    """Measure a process and its helpers. Memory includes swap, but not mapped files such as the database."""
    usage: Usage = defaultdict(float)
    for process in running_processes():
        folder = Path(f"/proc/{process.pid}")
        with suppress(OSError, KeyError):  # The process has exited.
            module, _, arguments = (
                (folder / "cmdline").read_text(errors="replace").partition("\0-m\0")[2].partition("\0")
            )
            # A supervisor detaches from its node.
            if pid in (process.pid, process.parent) or str(data_dir / "supervisor") in arguments:
                owner = name if process.pid == pid else f"{name} {module}"
                status = dict(line.split(":", 1) for line in (folder / "status").read_text().splitlines())
                memory_kib = sum(int(status[field].split()[0]) for field in ("RssAnon", "VmSwap"))
                usage[owner, "descriptors"] += len(list((folder / "fd").iterdir()))
                usage[owner, "memory (MiB)"] += memory_kib / 1024
    return usage


def growth(before: Sequence[Usage], after: Sequence[Usage]) -> Iterator[tuple[str, bool]]:
    """Yield a description of each resource's change between two rounds, and whether it stayed flat."""
    for owner, resource in sorted({key for usage in after for key in usage}):
        old, new = (median(usage.get((owner, resource), 0) for usage in samples) for samples in (before, after))
        yield f"{owner}: {resource} went from {old:.1f} to {new:.1f}", new - old <= GROWTH_MAX[resource]


class Soak:
    """The load, the faults and the checks, on a ready cluster whose files are in `root`."""

    def __init__(self, root: Path, cluster: LocalCluster, api: Api, receiver: Receiver, seed: int) -> None:
        self._root = root
        self._cluster = cluster
        self._api = api
        self._receiver = receiver
        self._rng = random.Random(seed)
        self._jobs: dict[str, list[str]] = {}
        self._started_s = time.monotonic()

    async def run(self, duration_s: float) -> list[tuple[str, bool]]:
        """Return each check's description and whether it passed. Raises NodeDied, Refused or TimeoutError."""
        await self._set_up()
        async with asyncio.TaskGroup() as group:
            client = group.create_task(self._use_api())
            rounds = [await self._round(duration_s / ROUNDS) for _ in range(ROUNDS)]
            client.cancel()
        return [*growth(*rounds[-2:]), *await self._check_work(duration_s)]

    @property
    def _now_s(self) -> float:
        return time.monotonic() - self._started_s

    async def _set_up(self) -> None:
        token = await self._api.call("POST", "/v1/tokens", json={"name": "soak", "role": "worker", "tags": WORKERS})
        (self._root / "token").write_text(token["token"])
        await asyncio.gather(self._start("w1"), self._start("w2"))
        for name, value in REALISTIC_SECRETS.items():
            await self._api.call("PUT", f"/v1/secrets/{name}", json={"value": value})
        await self._api.call("PUT", "/v1/groups/database", json={"max_concurrent": 2})
        for kind, (count, fields) in recurring_jobs(self._receiver).items():
            self._jobs[kind] = await create_jobs(
                self._api, names(kind, count), schedule="@every 20s", jitter_s=4, **fields
            )

    async def _start(self, name: str) -> None:
        if name in self._cluster.places:
            self._cluster.start(name)
        else:
            self._cluster.start_worker(name, self._root / "token", flags=["--tag=pool=workers"])
        await self._cluster.wait_ready(name, timeout_s=120)

    async def _use_api(self) -> None:
        """Create one-off jobs that delete themselves, and read as the dashboard does."""
        url = self._receiver.url("once", https_host="localhost")
        once = {"run_in": 5, "after_completion": "delete", "keep_days": 0.0005}
        histories = (f"/v1/jobs/{job_ids[0]}/runs?limit=20" for job_ids in self._jobs.values())
        for number, path in enumerate(itertools.cycle(["/v1/jobs?limit=20", "/v1/overview", *histories])):
            try:
                job = {"name": f"once-{number}", **once, **realistic_fields(number, url)}
                await self._api.call("POST", "/v1/jobs", json=job)
            except Refused as error:
                if error.status != 409:  # A fault can lose the response to an earlier try.
                    raise
            await self._api.call("GET", path)
            await asyncio.sleep(ONE_OFF_EVERY_S)

    async def _round(self, duration_s: float) -> list[Usage]:
        """Inject each fault, and take samples between them."""
        samples, from_s = [], self._now_s
        for number, (fault, name) in enumerate(FAULTS, 1):
            print(f"{self._now_s:6.0f} s  {fault} {name}", flush=True)
            await self._inject(fault, name)
            while True:
                await asyncio.sleep(SAMPLE_EVERY_S)
                samples.append(await self._sample())
                if self._now_s > from_s + duration_s * number / len(FAULTS):
                    break
        return samples

    async def _inject(self, fault: str, name: str) -> None:
        if fault == "lead":
            async with asyncio.timeout(120):
                while (await self._api.call("GET", "/v1/cluster"))["leader"] != name:
                    with suppress(Refused):  # The node may still be catching up.
                        await self._api.call("POST", "/v1/cluster:transfer", json={"to": name})
                    await asyncio.sleep(1)
        elif fault == "kill":
            await self._cluster.kill(name)
            await asyncio.sleep(self._rng.uniform(*OUTAGES_S))
            await self._start(name)
        else:
            self._cluster.pause(name)
            await asyncio.sleep(self._rng.uniform(*OUTAGES_S))
            self._cluster.resume(name)

    async def _metrics(self, node: str) -> Mapping[str, str]:
        _, text = await self._api.text("/metrics", node=node)
        return dict(line.rsplit(" ", 1) for line in text.splitlines() if line.startswith("horae_"))

    async def _sample(self) -> Usage:
        self._cluster.check_alive()
        usage: Usage = {}
        for name in SURVIVORS:
            usage |= process_usage(name, self._cluster.pid(name), self._root / name)
        for name in self._cluster.places:
            metrics = await self._metrics(name)
            usage[f"{name} database", "data (MiB)"] = float(metrics["horae_lmdb_live_bytes"]) / MIB
            usage[f"{name} database", "file (MiB)"] = float(metrics["horae_lmdb_file_bytes"]) / MIB
        with (self._root / "samples.csv").open("a") as file:
            file.writelines(f"{self._now_s:.0f},{','.join(key)},{amount:.2f}\n" for key, amount in usage.items())
        return usage

    async def _check_work(self, duration_s: float) -> list[tuple[str, bool]]:
        """Check the history. A cluster that has stopped working would be flat too."""
        since = f"--since={self._now_s + 60:.0f}s"
        done = await run_horae("verify", since, "--server", self._cluster.urls["n1"], "-o", "json")
        if not done.stdout:
            return [(f"horae verify failed: {done.stderr}", False)]
        (self._root / "verify.json").write_text(done.stdout)
        ticks = json.loads(done.stdout)
        expected = sum(map(len, self._jobs.values())) * int(duration_s / 20 - 1)
        archived = float((await self._metrics("n1"))["horae_archive_runs"])
        broken = [log.name for log in self._root.glob("*.log") if b"internal error in " in log.read_bytes()]
        checks = [
            (f"horae verify: {ticks['due']} due, {ticks['unaccounted']} unaccounted", done.returncode == 0),
            (f"{ticks['ran']} ticks ran, of at least {expected}: {ticks['results']}", ticks["ran"] >= expected),
            (f"{archived:.0f} runs were archived", archived > expected / 2),
            (f"logs with internal errors: {broken}", not broken),
        ]
        for kind, job_ids in self._jobs.items():
            latest = (await self._api.call("GET", f"/v1/jobs/{job_ids[0]}/runs?limit=10"))["items"]
            succeeded = sum(run["state"] == "succeeded" for run in latest)
            checks.append(
                (f"{kind}-0: {succeeded} of the last {len(latest)} runs succeeded", succeeded > len(latest) / 2)
            )
        return checks


async def run_soak(root: Path, duration_s: float, seed: int) -> list[tuple[str, bool]]:
    async with (
        run_receiver(root / "receiver") as receiver,
        LocalCluster(root, flags=NODE_FLAGS, environment={"SSL_CERT_FILE": str(receiver.trusted)}) as cluster,
        Api(cluster.urls) as api,
    ):
        return await Soak(root, cluster, api, receiver, seed).run(duration_s)


@click.command()
@click.option("--duration", default=f"{FULL_MINUTES}m", show_default=True, type=POSITIVE_DURATION)
@click.option("--seed", default=0, help="Random seed of the faults' durations.")
def soak(duration: float, seed: int) -> None:
    """Run the soak test. The logs, the data and samples.csv stay in build/soak until the next run."""
    root = ROOT / "build" / "soak"
    shutil.rmtree(root, ignore_errors=True)
    checks = asyncio.run(run_soak(root, duration, seed))
    for description, passed in checks:
        print(f"{'ok' if passed else 'FAILED':6}  {description}")
    if not all(passed for _, passed in checks):
        raise click.ClickException(f"the soak failed; see {root}")


if __name__ == "__main__":
    soak()
