"""Compare Horae's task worker with procrastinate, back to back. See `make bench-tasks`.

Each system has three durable copies, of which two acknowledge a write, and one worker that waits for the tasks.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click

from bench.harness.api import Api
from bench.harness.jobs import create_jobs, names
from bench.harness.stats import percentile
from node.base.clock import rfc3339
from node.launcher.cluster import LocalCluster

PACKAGE = "scripts.task_benchmark"
IDLE_TASKS, IDLE_EVERY_S = 200, 0.137
TIMEOUT_S = 600
POSTGRES_PORT = 15432
POSTGRES_SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
shared_buffers = 1GB
jit = off
synchronous_standby_names = 'ANY 1 (*)'
"""


@contextmanager
def running(*command: object, **options: Any) -> Iterator[None]:
    """Run a process for the duration of the context."""
    with subprocess.Popen(list(map(str, command)), stderr=subprocess.DEVNULL, **options) as process:
        try:
            yield
        finally:
            process.terminate()


def call(*command: object, **options: Any) -> None:
    subprocess.run(list(map(str, command)), check=True, stdout=subprocess.DEVNULL, **options)


def take_delays(starts: Path, count: int, first_due_s: float) -> list[float]:
    """Wait for `count` tasks, and return the seconds by which each started after its due time."""
    if time.time() > first_due_s:
        raise click.ClickException("The tasks were not created before they were due. Use an idle machine.")
    while len(lines := starts.read_bytes().split()) < count:
        if time.time() > first_due_s + TIMEOUT_S:
            raise click.ClickException(f"Only {len(lines)} of {count} tasks ran in {TIMEOUT_S} s.")
        time.sleep(1)
    starts.write_bytes(b"")
    return list(map(float, lines))


def burst_due_s(count: int) -> float:
    return round(time.time() + 8 + count / 1000)


async def measure_horae(root: Path, starts: Path, count: int, concurrency: int, *, idle: bool) -> None:
    async def run_tasks(prefix: str, dues_s: Sequence[float]) -> list[float]:
        fields = [{"run_at": rfc3339(round(due_s * 1000)), "args": {"due_s": due_s}} for due_s in dues_s]
        target = {"type": "task", "application": "bench", "task": "record"}
        await create_jobs(api, names(prefix, len(fields)), fields.__getitem__, target=target, after_completion="delete")
        return await asyncio.to_thread(take_delays, starts, len(dues_s), dues_s[0])

    async with LocalCluster(root / "horae") as cluster, Api(cluster.urls) as api:
        worker = sys.executable, "-m", "horae_sdk", "worker", f"{PACKAGE}.horae_app:tasks", "--concurrency", concurrency
        with running(*worker, env=os.environ | {"HORAE_URL": ",".join(cluster.urls.values())}):
            if idle:
                first_s = burst_due_s(IDLE_TASKS)
                delays_s = await run_tasks("idle", [first_s + number * IDLE_EVERY_S for number in range(IDLE_TASKS)])
                p50_ms, p99_ms = (1000 * percentile(delays_s, share) for share in (0.5, 0.99))
                click.echo(f"Horae, idle worker: start delay p50 {p50_ms:.0f} ms, p99 {p99_ms:.0f} ms")
            took_s = max(await run_tasks("burst", [burst_due_s(count)] * count))
            click.echo(f"Horae, concurrency {concurrency}: {count:,} tasks in {took_s:.1f} s")


@contextmanager
def postgres(root: Path, programs: Path) -> Iterator[None]:
    """Run a primary with two synchronous standbys, and point libpq's variables at it."""
    os.environ.update(PGHOST="127.0.0.1", PGPORT=str(POSTGRES_PORT), PGUSER="postgres")
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root.
    shutil.chown(root, user or os.geteuid())
    call(programs / "initdb", "-A", "trust", "-U", "postgres", "-E", "UTF8", "--no-locale", root / "0", user=user)
    (root / "0" / "postgresql.auto.conf").write_text(POSTGRES_SETTINGS)
    with ExitStack() as stack:
        for number in range(3):
            data = root / str(number)
            if number:
                call(programs / "pg_basebackup", "--write-recovery-conf", "--checkpoint=fast", "-D", data, user=user)
            call(programs / "pg_ctl", "start", "-D", data, "-o", f"-p {POSTGRES_PORT + number}", user=user)
            stack.callback(call, programs / "pg_ctl", "stop", "-D", data, "--mode=immediate", user=user)
        yield


def measure_peer(root: Path, starts: Path, count: int, concurrency: int, programs: Path) -> None:
    cli = programs / "python", "-m", "procrastinate", "--app", f"{PACKAGE}.peer_app.app"
    with postgres(root, programs):
        call(*cli, "schema", "--apply")
        with running(*cli, "worker", "--concurrency", concurrency):
            due_s = burst_due_s(count)
            call(programs / "python", "-c", f"from {PACKAGE}.peer_app import defer; defer({count}, {due_s})")
            call(programs / "vacuumdb", "--analyze-only")
            delays_s = take_delays(starts, count, due_s)
    # Its polling interval is left out, because that is only a setting.
    click.echo(f"procrastinate, concurrency {concurrency}: {count:,} tasks in {max(delays_s) - min(delays_s):.1f} s")


@click.command()
@click.option("--tasks", "count", default=10_000, help="Tasks that are due at once.")
@click.option("--concurrency", default=4, help="Tasks that the worker runs at a time.")
@click.option("--idle/--no-idle", default=True, help="Also measure the start delay of an idle Horae worker.")
@click.option("--peer", type=Path, help="The bin directory of an environment with PostgreSQL and procrastinate.")
def main(count: int, concurrency: int, idle: bool, peer: Path | None) -> None:
    """Measure how soon a worker starts a due task, and how long a burst of empty tasks takes."""
    with tempfile.TemporaryDirectory(prefix="horae-bench-") as name:
        root = Path(name)
        (starts := root / "starts").touch()
        os.environ["STARTS_FILE"] = str(starts)
        asyncio.run(measure_horae(root, starts, count, concurrency, idle=idle))
        if peer is not None:
            measure_peer(root, starts, count, concurrency, peer.absolute())


if __name__ == "__main__":
    main()
