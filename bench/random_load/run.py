"""Run one random workload on a new cluster with default settings."""

import asyncio
import math
import os
import shutil
import ssl
import tempfile
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

from bench.harness.api import Api, Json, Refused, spread
from bench.harness.errors import BenchFailed
from bench.harness.jobs import FINAL, PAGE, create_jobs, names
from bench.harness.nginx import HOSTS, TRUSTED, write_certificates
from bench.harness.stats import unix_s
from bench.random_load.bound import lower_bound, measure_costs
from bench.random_load.checks import SESSION_METRICS, Call, check_calls, check_log, check_metrics, lateness
from bench.random_load.server import Server
from bench.random_load.workload import LEASE_S, TICK_EVERY_S, Job, Workload
from bench.run import explain
from executor.base import open_files
from node.base.clock import SystemClock, cpu_time_s, rfc3339
from node.launcher.cluster import LocalCluster

STALLED_S = 60
"""The time without any finished run after which the remaining ones count as lost."""
RECORDS_TIMEOUT_S = 20

Show = Callable[[str], None]


async def run_workload(workload: Workload, show: Show, *, program: Sequence[str], directory: Path | None) -> bool:
    """Run a workload on nodes started with `program`, show the results, and return whether every check passed.

    After a failure, the nodes' logs are kept in a new directory under `directory`.
    """
    open_files.raise_limit()
    with tempfile.TemporaryDirectory(prefix="horae-bench-", dir=directory) as name:
        root = Path(name)
        cluster = LocalCluster(root, program=program, environment={"SSL_CERT_FILE": str(root / TRUSTED)})
        try:
            failures = await _run(workload, cluster, server_context(root, len(workload.hosts)), show)
        except Exception as error:  # the remaining seeds must still run
            failures = [f"not finished: {explain(error)}"]
        logs = [process.place.log for process in cluster.processes.values() if process.popen is not None]
        failures += [failure for log in logs for failure in check_log(log.read_text(errors="replace"))]
        for failure in failures:
            show(f"FAILED {failure}")
        if failures:
            kept = tempfile.mkdtemp(prefix="horae-bench-logs-", dir=directory)
            for log in logs:
                shutil.copy(log, kept)
            show(f"the logs are in {kept}")
    return not failures


def server_context(directory: Path, hosts: int) -> ssl.SSLContext:
    """Return a TLS context for the first `hosts` of HOSTS, and write its certificates to `directory`."""
    write_certificates(directory, HOSTS[:hosts])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "hosts.pem", directory / "key.pem")
    return context


async def _run(workload: Workload, cluster: LocalCluster, tls: ssl.SSLContext, show: Show) -> list[str]:
    jobs, clock = workload.jobs, SystemClock()
    bound_s, limit = lower_bound(workload, await measure_costs(workload.hosts, tls, len(os.sched_getaffinity(0))))
    show(f"lower bound {bound_s:.2f} s ({limit})")
    async with cluster, Api(cluster.urls) as api, asyncio.TaskGroup() as group:
        await _prepare(workload, cluster, api)
        due_s = math.floor(clock.wall_ms() / 1000 + workload.lead_s)

        def now_s() -> float:
            return clock.wall_ms() / 1000 - due_s

        servers = [Server(host, jobs, HOSTS[index], tls, now_s) for index, host in enumerate(workload.hosts)]
        serving = [group.create_task(server.serve()) for server in servers]
        fields = [job_fields(job, servers[job.host].url(index), due_s + job.start_s) for index, job in enumerate(jobs)]
        try:
            async with asyncio.timeout(-now_s()):
                job_ids = await create_jobs(api, names("job", len(jobs)), fields.__getitem__)
        except TimeoutError:
            raise BenchFailed(f"the jobs were not created in {workload.lead_s:.0f} s; is the machine busy?") from None
        show(f"the jobs were created {-now_s():.1f} s before their tick")
        cpu_s = cpu_time_s()
        await asyncio.sleep(bound_s - now_s())
        await _wait_for_runs(api, workload.calls, now_s)
        show(f"the targets used {cpu_time_s() - cpu_s:.1f} s of CPU time")
        cluster.check_alive()
        runs, metrics, failures = [], {}, []
        try:
            async with asyncio.timeout(RECORDS_TIMEOUT_S):
                metrics = {name: await api.gauge(name, node="n1") for name in SESSION_METRICS}
                runs = await api.pages(f"/v1/runs?consistency=local&limit={PAGE}", node="n1")
        except (TimeoutError, Refused) as error:
            failures.append(f"no run records: {explain(error)}")
        for task in serving:
            task.cancel()
    calls = _match_calls(dict(zip(job_ids, jobs, strict=True)), servers, runs, due_s)
    for index, server in enumerate(servers):
        show(f"host {index} saw {_traffic(server)}")
    show(f"the runs ended as {dict(Counter(call.state for ticks in calls for call in ticks))}")
    show(lateness(jobs, calls, bound_s))
    return [*failures, *check_metrics(metrics), *check_calls(jobs, calls)]


async def _prepare(workload: Workload, cluster: LocalCluster, api: Api) -> None:
    """Start the cluster workers and create the groups."""
    token_file = cluster.secret_file.with_name("worker.token")
    token_file.write_text((await api.call("POST", "/v1/tokens", json={"name": "bench", "role": "worker"}))["token"])
    for name in (workers := names("worker", workload.workers)):
        cluster.start_worker(name, token_file)
    groups = [{"team": f"team-{team}", "max_concurrent": limit} for team, limit in workload.groups.items()]
    await spread(groups, lambda group: api.call("PUT", "/v1/groups/bench", json=group))
    await cluster.wait_ready(*workers)


def job_fields(job: Job, url: str, due_s: int) -> Json:
    """Return the API fields of a job whose first tick is at the Unix time `due_s`."""
    recurring = {
        "schedule": f"@every {TICK_EVERY_S}s",  # A cron expression would have to wait for a whole minute.
        "starts_at": rfc3339(due_s * 1000),
        "ends_at": rfc3339((due_s + job.ticks * TICK_EVERY_S - 1) * 1000),
        "misfire_policy": "catch_up",  # Otherwise an outage could excuse a missing tick.
    }
    return {
        **(recurring if job.recurring else {"run_at": rfc3339(due_s * 1000)}),
        "team": f"team-{job.team}",
        "target": {"type": "http", "url": url},
        "delivery": "at_most_once" if job.at_most_once else "at_least_once",
        "max_retries": job.retries,
        "backoff_base_s": job.backoff_s,
        "backoff_multiplier": 1,
        "timeout_s": job.timeout_s,
        "lease_s": LEASE_S,
        "overlap_policy": job.overlap,
        "priority": job.priority,
        "group": "bench" if job.grouped else None,
    }


async def _wait_for_runs(api: Api, count: int, now_s: Callable[[], float]) -> None:
    """Wait until `count` runs have finished, or none has for STALLED_S."""
    finished = 0.0
    progress_s = now_s()
    while finished < count and now_s() - progress_s < STALLED_S:
        await asyncio.sleep(1)
        total = await api.gauge("horae_runs_total", node="n1")  # NaN before the first run has finished
        if total > finished:
            finished = total
            progress_s = now_s()


def _match_calls(jobs: dict[str, Job], servers: Sequence[Server], runs: Sequence[Json], due_s: int) -> list[list[Call]]:
    by_id = {
        job_id: {due_s + job.start_s + n * TICK_EVERY_S: Call() for n in range(job.ticks)}
        for job_id, job in jobs.items()
    }
    by_index = list(by_id.values())
    for server in servers:
        for (index, due_at), requests in server.requests.items():
            by_index[index][round(unix_s(due_at.decode()))].requests = requests
    for run in runs:
        call = by_id[run["job_id"]][round(unix_s(run["due_at"]))]
        attempts = [f"{one['node']}: {one['outcome']} {one.get('detail', '')[:100]}" for one in run["attempts"][-4:]]
        call.state, call.detail = run["state"], f"{run['reason'] or ''} {attempts}"
        if call.state in FINAL:
            call.finished_s = unix_s(run["finished_at"]) - due_s
    return [list(ticks.values()) for ticks in by_index]


def _traffic(server: Server) -> str:
    requests = [request for of_tick in server.requests.values() for request in of_tick]
    statuses = dict(Counter(request.status or "no response" for request in requests))
    times_s = sorted(request.arrived_s for request in requests) or [math.nan]
    arrivals = f"from {times_s[0]:.1f} to {times_s[-1]:.1f} s (median {times_s[len(times_s) // 2]:.1f})"
    return f"{statuses} {arrivals}, up to {server.most_at_once:,} at once, on {len(server.connections):,} connections"
