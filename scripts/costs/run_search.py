"""Measure lists of runs on a large state: `python -m scripts.costs.run_search DIRECTORY [JOBS]`.

The first call fills the directory, which takes minutes and 2 GB for a million jobs. Jobs are created by commands. Their
runs are written directly: two per job in the database, and two per job in the archive.
"""

import asyncio
import statistics
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import patch

import lmdb
from msgspec.structs import replace

from node.interface.runs import RunFilter
from statemachine.machine import Machine
from statemachine.model.records import Attempt, AttemptOutcome, Run, RunKind, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode
from statemachine.runs.lifecycle import rows_of
from statemachine.store.job_rows import JobRows, pack_row
from statemachine.store.keys import dead_key, run_id_of
from statemachine.store.run_filters import index_runs
from statemachine.store.tables import DATABASES_MAX, MAP_SIZE_BYTES
from tests.support.httpapi.backend import NOW_MS, Backend, ManualClock
from tests.support.node.direct_log import DirectLog
from tests.support.node.history import write_history_file
from tests.support.node.object_stores import MemoryStore
from tests.support.statemachine.driver import put_job

ARCHIVED_MS = NOW_MS - 2 * 3_600_000
OLD_STATES = {1: RunState.RUNNING, 2: RunState.RETRYING, 3: RunState.QUEUED, 4: RunState.DEAD}
"""The state of the older run in the database, by the job's number modulo 1,000. The other runs have succeeded."""
FILTERS = {
    "everything": RunFilter(),
    "running": RunFilter(states=(RunState.RUNNING,)),
    "queued or retrying": RunFilter(states=(RunState.QUEUED, RunState.RETRYING)),
    "dead": RunFilter(states=(RunState.DEAD,)),
    "a team with 5% of the jobs": RunFilter(team="team-3"),
    "a team with 10 jobs": RunFilter(team="small"),
    "a common label": RunFilter(labels=(("env", "prod"),)),
    "a label on 10 jobs": RunFilter(labels=(("rare", None),)),
    "a member": RunFilter(node="n2"),
    "one of 1,000 workers": RunFilter(node="w17"),
    "yesterday, in the archive": RunFilter(to_ms=ARCHIVED_MS),
    "a worker, in the archive": RunFilter(node="w17", to_ms=ARCHIVED_MS),
    "a common label, in the archive": RunFilter(labels=(("env", "prod"),), to_ms=ARCHIVED_MS),
    "an unknown node": RunFilter(node="nowhere"),
    "cancelled, of which there are none": RunFilter(states=(RunState.CANCELLED,)),
    "a common label and a worker that never meet": RunFilter(labels=(("env", "prod"),), node="w18"),
}


def team_of(number: int, jobs: int) -> str:
    return "small" if number % (jobs // 10) == 7 else f"team-{number % 20}"


def run_of(number: int, jobs: int, until_ms: int, state: RunState = RunState.SUCCEEDED) -> Run:
    """Return a run that was due in the 50 minutes before `until_ms`."""
    job_id, due_ms = f"J{number:025}", until_ms - number * 7919 % 3001 * 1000 - 1000
    node = f"n{number % 3 + 1}" if number % 10_000 >= 5000 else f"w{number % 1000}"
    times = {"started_ms": due_ms + 5, "finished_ms": due_ms + 50 + number % 97}
    attempt = Attempt(attempt=1, node=node, outcome=AttemptOutcome.SUCCEEDED, status=200, log_bytes=0, **times)
    ids = {"run_id": run_id_of(job_id, due_ms), "job_id": job_id, "team": team_of(number, jobs), "node": node}
    run = {"due_ms": due_ms, "release_ms": due_ms, "created_ms": due_ms, "lane": b"\5\1"}
    fixed = {"job_version": 1, "kind": RunKind.SCHEDULED, "priority": 5, "session": 1, "attempts": (attempt,)}
    return Run(state=state, **ids, **run, **fixed, **times, retry_at_ms=due_ms if state is RunState.RETRYING else None)


def fill(backend: Backend, directory: Path, jobs: int) -> None:
    backend.set_time(NOW_MS)
    template = put_job("J", now_ms=NOW_MS, first_due_ms=None)
    for start in range(0, jobs, c.CREATED_JOBS_MAX):
        creates = []
        for number in range(start, min(start + c.CREATED_JOBS_MAX, jobs)):
            labels = {"env": "prod" if number % 2 else "dev"} | ({"rare": "x"} if number % (jobs // 10) == 9 else {})
            names = {"job_id": f"J{number:025}", "name": f"job-{number}", "team": team_of(number, jobs)}
            creates.append(replace(template, job=replace(template.job, labels=labels, **names)))
        backend.apply(c.CreateJobs(now_ms=NOW_MS, creates=tuple(creates)))
    archived = [run_of(number, jobs, ARCHIVED_MS - age) for age in (0, 3_600_000) for number in range(jobs)]
    (folder := directory / "n1-history").mkdir()
    backend.apply(c.ChangeHistoryFiles(now_ms=NOW_MS, sequence=0, added=write_history_file(folder, 0, archived)))
    for until_ms, states in ((NOW_MS - 3_600_000, OLD_STATES), (NOW_MS, {})):
        with Machine(backend.log.environment).begin(write=True) as state:
            for number in range(jobs):
                run = run_of(number, jobs, until_ms, states.get(number % 1000, RunState.SUCCEEDED))
                rows = [*rows_of(run), ("runs", run.run_id.encode(), encode(run))]
                JobRows(state, state.tables, run.job_id).put_tick(run.due_ms, pack_row(1, None))
                if run.state is RunState.DEAD:
                    rows.append(("dead_runs", dead_key(run.team, run.run_id), b""))
                index_runs(state, state.tables, [run])
                for table, key, value in rows:
                    state.put(key, value, db=getattr(state.tables, table))


async def measure(backend: Backend) -> None:
    """Print the median time of a first page. It counts CPU time too, which other processes do not distort."""
    for name, where in FILTERS.items():
        times = []
        for _ in range(3):
            started = time.perf_counter(), time.process_time()
            page = await backend.service.runs.search(where, limit=50)
            times.append((time.perf_counter() - started[0], time.process_time() - started[1]))
        wall_ms, cpu_ms = (statistics.median(each) * 1000 for each in zip(*times, strict=True))
        more = ", and a cursor" * (page.next_cursor is not None)
        print(f"{name:45} {wall_ms:6.0f} ms {cpu_ms:6.0f} ms CPU  {len(page.items)} runs{more}", flush=True)


def main(directory: Path, jobs: int) -> None:
    is_new = not directory.exists()
    directory.mkdir(exist_ok=True)
    environment = lmdb.open(str(directory / "db"), map_size=MAP_SIZE_BYTES, max_dbs=DATABASES_MAX, sync=False)
    log = DirectLog(environment, node="n1")
    with nullcontext() if is_new else patch.object(Backend, "open_session"):  # A later call only reads.
        backend = Backend("n1", directory, log, ManualClock(), MemoryStore())
    if is_new:
        fill(backend, directory, jobs)
    asyncio.run(measure(backend))


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000)
