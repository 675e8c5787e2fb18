"""The HTTP target of the benchmarks: nginx, whose access log records when each callback arrived."""

import asyncio
import functools
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.harness.api import Json
from bench.harness.errors import BenchFailed
from bench.harness.nginx import ACCESS_LOG, DELAYS_MS, FLUSH_EVERY_S, TRUSTED, run_nginx
from bench.harness.stats import Round, delay_figures, unix_s
from node.launcher.ports import PortBlock

POLL_EVERY_S = 0.5
IDLE_TIMEOUT_S = 20.0
"""Seconds without a new callback after which the remaining ones count as missing."""
MISSING, DUPLICATED, REPEATED = "ticks missing", "ticks with two runs", "repeated requests"
DELIVERY_ERRORS = (MISSING, DUPLICATED, REPEATED)
"""Counts that are 0 without faults. After a crash, at-least-once delivery may repeat the request of a run."""

Ticks = Collection[int] | None
"""The due times that some jobs share, in Unix seconds, or None if each job has one tick of its own."""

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

    def count_before(self, end_s: float) -> int:
        """Return the number of ticks that arrived before a Unix time, which leaves out a backlog."""
        return sum(arrived_s < end_s for _, arrived_s in self.times_s)

    def figures(self) -> Round:
        """Return the start delay percentiles and the DELIVERY_ERRORS."""
        return {
            **delay_figures([arrived - due for due, arrived in self.times_s]),
            MISSING: self.expected - len(self.times_s),
            DUPLICATED: self.duplicated,
            REPEATED: self.repeated,
        }


class Receiver:
    """A running nginx that responds to every request with 200."""

    def __init__(self, directory: Path, http_port: int, https_port: int) -> None:
        self.trusted = directory / TRUSTED
        """The file of certificates that a client must trust."""
        self._http_port = http_port
        self._https_port = https_port
        self._log = directory / ACCESS_LOG

    def url(self, path: object = "", *, delay_s: float = 0.0, https_host: str | None = None) -> str:
        """Return a URL that responds after `delay_s`, to the nearest 10 ms. Raises BenchFailed if that is too long.

        With `https_host`, which is `localhost` or one of HOSTS, the URL uses HTTPS.
        """
        origin = f"https://{https_host}:{self._https_port}" if https_host else f"http://127.0.0.1:{self._http_port}"
        delay_ms = round(delay_s * 1000 / DELAYS_MS.step) * DELAYS_MS.step
        if delay_ms > DELAYS_MS[-1]:
            raise BenchFailed(f"the receiver delays a response by at most {DELAYS_MS[-1] / 1000:g} s, not {delay_s:g}")
        return f"{origin}/{delay_ms}ms/{path}"

    def target(self, path: object = "", *, delay_s: float = 0.0, https_host: str | None = None) -> Json:
        """Return the `target` field of a job that calls `url`."""
        return {"type": "http", "url": self.url(path, delay_s=delay_s, https_host=https_host)}

    async def wait_for(
        self, job_ids: Collection[str], ticks_s: Ticks, *, idle_timeout_s: float = IDLE_TIMEOUT_S
    ) -> None:
        """Wait until every tick of every job has arrived, or no more of them arrive.

        Call it once the last tick is due. It reads only new lines, so that it takes little CPU from the cluster.
        """
        jobs, seen, idle_s = set(job_ids), set[tuple[str, float]](), 0.0
        for lines in self._follow():
            before = len(seen)
            seen.update((job, due) for _, due, job, _ in _parse(lines, jobs, ticks_s))
            idle_s = idle_s + POLL_EVERY_S if len(seen) == before else 0.0
            if len(seen) == _expected(jobs, ticks_s) or idle_s > idle_timeout_s:
                return
            await asyncio.sleep(POLL_EVERY_S)

    async def deliveries(self, job_ids: Collection[str], ticks_s: Ticks) -> Deliveries:
        """Return what has arrived for the jobs' ticks. Raises BenchFailed if nothing has."""
        await asyncio.sleep(2 * FLUSH_EVERY_S)
        return match_deliveries(next(self._follow()), job_ids, ticks_s)

    def _follow(self) -> Iterator[list[str]]:
        """Yield the complete lines that nginx has logged since the previous iteration."""
        with self._log.open() as log:
            partial = ""
            while True:
                *lines, partial = (partial + log.read()).split("\n")
                yield lines


def match_deliveries(lines: Iterable[str], job_ids: Collection[str], ticks_s: Ticks) -> Deliveries:
    """Match access log lines to the expected ticks. Raises BenchFailed if none matches."""
    first: dict[tuple[str, float], tuple[str, float]] = {}
    duplicated = repeated = 0
    for arrived, due_s, job_id, run_id in _parse(lines, set(job_ids), ticks_s):
        earlier = first.get((job_id, due_s))
        if earlier is None:
            first[job_id, due_s] = run_id, arrived
        elif earlier[0] == run_id:
            repeated += 1
        else:
            duplicated += 1
    if not first:
        raise BenchFailed("no callback reached the receiver")
    times_s = [(due_s, arrived_s) for (_, due_s), (_, arrived_s) in first.items()]
    return Deliveries(expected=_expected(job_ids, ticks_s), times_s=times_s, duplicated=duplicated, repeated=repeated)


def _parse(lines: Iterable[str], jobs: set[str], ticks_s: Ticks) -> Iterator[tuple[float, float, str, str]]:
    """Yield the arrival time, due time, job ID and run ID of the expected ticks. nginx logs when it has responded."""
    ticks = None if ticks_s is None else set(ticks_s)
    for line in lines:
        responded, took, due, job_id, run_id = line.split(" ")
        if job_id in jobs and (ticks is None or _due_s(due) in ticks):
            yield float(responded) - float(took), _due_s(due), job_id, run_id


def _expected(job_ids: Collection[str], ticks_s: Ticks) -> int:
    return len(job_ids) * (1 if ticks_s is None else len(ticks_s))


@asynccontextmanager
async def run_receiver(directory: Path) -> AsyncIterator[Receiver]:
    """Run the receiver, with its files in the new `directory`. Raises BenchFailed if it does not start."""
    block = PortBlock(2)
    try:
        async with run_nginx(directory, *block.ports):
            yield Receiver(directory, *block.ports)
    finally:
        block.release()
