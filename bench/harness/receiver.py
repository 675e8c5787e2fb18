"""The HTTP target of the benchmarks: nginx, whose access log records when each callback arrived."""

from __future__ import annotations

import asyncio
import functools
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.harness.api import Json
from bench.harness.errors import BenchFailed
from bench.harness.stats import Round, delay_figures, unix_s
from bench.harness.targets import at_most
from node.launcher.ports import PortBlock
from node.launcher.process import death_signal

FLUSH_EVERY_S = 0.2
POLL_EVERY_S = 0.5
START_TIMEOUT_S = 10.0
IDLE_TIMEOUT_S = 20.0
"""Seconds without a new callback after which the remaining ones count as missing."""
CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log error.log;
events {{ worker_connections 16384; }}
http {{
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    log_format arrivals '$msec $http_horae_due_at $http_horae_job_id $http_horae_run_id';
    access_log access.log arrivals buffer=256k flush={flush_ms}ms;
    keepalive_requests 1000000000;
    server {{ listen 127.0.0.1:{port} backlog=4096; location / {{ return 200 ok; }} }}
}}
"""
MISSING, DUPLICATED, REPEATED = "ticks missing", "ticks with two runs", "repeated requests"
EXACTLY_ONCE = {MISSING: at_most(0), DUPLICATED: at_most(0), REPEATED: at_most(0)}
"""Targets for a cluster without faults. After a crash, at-least-once delivery may repeat the request of a run."""

_due_s = functools.lru_cache(maxsize=4096)(unix_s)


@dataclass(frozen=True, kw_only=True, slots=True)
class Deliveries:
    """The callbacks that arrived for a set of ticks."""

    expected: int
    times_s: list[tuple[float, float]]
    """The due time and first arrival of each delivered tick, in Unix seconds."""
    duplicated: int
    """Requests for a tick that another run had already delivered."""
    repeated: int
    """Further requests of the run that delivered a tick."""

    @property
    def last_s(self) -> float:
        return max(arrived for _, arrived in self.times_s)

    def figures(self) -> Round:
        """Return the start delay percentiles and the counts that EXACTLY_ONCE limits."""
        return {
            **delay_figures([arrived - due for due, arrived in self.times_s]),
            MISSING: self.expected - len(self.times_s),
            DUPLICATED: self.duplicated,
            REPEATED: self.repeated,
        }


class Receiver:
    """A running nginx that responds to every request with 200."""

    def __init__(self, url: str, log: Path) -> None:
        self.url = url
        self._log = log

    @property
    def target(self) -> Json:
        """The `target` field of a job that calls this receiver."""
        return {"type": "http", "url": self.url}

    async def wait_for(
        self, job_ids: Collection[str], ticks_s: Collection[int], *, idle_timeout_s: float = IDLE_TIMEOUT_S
    ) -> None:
        """Wait until every tick (Unix seconds) of every job has arrived, or no more of them arrive.

        Call it once the last tick is due. It reads only new lines, so that it takes little CPU from the cluster.
        """
        jobs, seen, idle_s = set(job_ids), set[tuple[str, float]](), 0.0
        for lines in self._follow():
            before = len(seen)
            seen.update((job, due) for _, due, job, _ in _parse(lines, jobs, ticks_s))
            idle_s = idle_s + POLL_EVERY_S if len(seen) == before else 0.0
            if len(seen) == len(jobs) * len(ticks_s) or idle_s > idle_timeout_s:
                return
            await asyncio.sleep(POLL_EVERY_S)

    async def deliveries(self, job_ids: Collection[str], ticks_s: Collection[int]) -> Deliveries:
        """Return what has arrived for the jobs' ticks, given in Unix seconds. Raises BenchFailed if nothing has."""
        await asyncio.sleep(2 * FLUSH_EVERY_S)
        return match_deliveries(next(self._follow()), job_ids, ticks_s)

    def _follow(self) -> Iterator[list[str]]:
        """Yield the complete lines that nginx has logged since the previous iteration."""
        with self._log.open() as log:
            partial = ""
            while True:
                *lines, partial = (partial + log.read()).split("\n")
                yield lines


def match_deliveries(lines: Iterable[str], job_ids: Collection[str], ticks_s: Collection[int]) -> Deliveries:
    """Match access log lines to the expected ticks. Raises BenchFailed if none matches."""
    first: dict[tuple[str, float], tuple[str, float]] = {}
    duplicated = repeated = 0
    for arrived, due_s, job_id, run_id in _parse(lines, set(job_ids), ticks_s):
        earlier = first.get((job_id, due_s))
        if earlier is None:
            first[job_id, due_s] = run_id, float(arrived)
        elif earlier[0] == run_id:
            repeated += 1
        else:
            duplicated += 1
    if not first:
        raise BenchFailed("no callback reached the receiver")
    times_s = [(due_s, arrived_s) for (_, due_s), (_, arrived_s) in first.items()]
    return Deliveries(expected=len(job_ids) * len(ticks_s), times_s=times_s, duplicated=duplicated, repeated=repeated)


def _parse(lines: Iterable[str], jobs: set[str], ticks_s: Collection[int]) -> Iterator[tuple[str, float, str, str]]:
    ticks = set(ticks_s)
    for line in lines:
        arrived, due, job_id, run_id = line.split(" ")
        if job_id in jobs and (due_s := _due_s(due)) in ticks:
            yield arrived, due_s, job_id, run_id


def find_nginx() -> str:
    """Return the path of nginx. Raises BenchFailed if it is not installed."""
    beside = str(Path(sys.executable).parent)
    found = shutil.which("nginx") or shutil.which("nginx", path=beside)
    if found is None:
        raise BenchFailed(f"nginx is not on PATH or in {beside}; install it, and add its directory to PATH")
    return found


@asynccontextmanager
async def run_receiver(directory: Path) -> AsyncIterator[Receiver]:
    """Run nginx on loopback, with its files in the new `directory`. Raises BenchFailed if it does not start."""
    command = (find_nginx(), "-p", str(directory), "-c", "nginx.conf")
    block = PortBlock(1)
    [port] = block.ports
    _write_config(directory, port)
    with (directory / "error.log").open("a") as errors:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.DEVNULL, stderr=errors, preexec_fn=death_signal()
        )
    try:
        await _wait_started(process, directory)
        yield Receiver(f"http://127.0.0.1:{port}/", directory / "access.log")
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
        block.release()


def _write_config(directory: Path, port: int) -> None:
    directory.mkdir(parents=True)
    (directory / "nginx.conf").write_text(CONFIG.format(port=port, flush_ms=round(FLUSH_EVERY_S * 1000)))


async def _wait_started(process: asyncio.subprocess.Process, directory: Path) -> None:
    async with asyncio.timeout(START_TIMEOUT_S):
        while not (directory / "nginx.pid").exists():  # nginx writes it once it listens
            if process.returncode is not None:
                raise BenchFailed(f"nginx did not start: {(directory / 'error.log').read_text().strip()}")
            await asyncio.sleep(0.02)
