"""Generate an archive in a stopped node's data directory.

The API cannot create months of history in minutes, so this module bypasses it. It uses the node's own file writer.
"""

import math
import random
from collections.abc import Iterator, Mapping
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from node.archive.compaction import FILE_RUNS_MAX
from node.archive.folder import FOLDER_NAME, ArchiveFolder, sha256_of
from node.archive.parquet.columns import ended_ms_of, table_of
from node.archive.parquet.files import write_sorted
from node.base.ulid import encode_ulid
from raftlog.offline import open_stopped
from statemachine.machine import Machine
from statemachine.model.history_files import DAY_MS, HistoryFile, HistoryStatus
from statemachine.model.records import Attempt, AttemptOutcome, Run, RunKind, RunState
from statemachine.protocol.codec import decode_job, encode
from statemachine.store.keys import run_id_of
from statemachine.store.manifest import file_key
from statemachine.store.shelves import job_key
from statemachine.store.tables import HISTORY_KEY

MINUTE_MS = 60_000
SHARES = {MINUTE_MS: 0.3, 60 * MINUTE_MS: 0.4, DAY_MS: 0.3}
"""The share of the runs that come from jobs with each period."""
FAILURE_RATE = 0.01
"""The share of runs whose first attempt fails."""
UNMERGED_FILES = 24
"""The files of the last day. Compaction merges an earlier day into files of at least half of FILE_RUNS_MAX."""


def generate_archive(
    data_dir: Path, periods_ms: Mapping[str, int], *, runs: int, days: int, now_ms: int
) -> tuple[int, int]:
    """Add about `runs` runs on the `days` days before today, including those of the existing jobs in `periods_ms`.

    Return the number of runs and of bytes in the files.

    Every day repeats the same random delays. That does not help compression, because no file spans two days.
    """
    rng, today = random.Random(0), now_ms // DAY_MS
    jobs = dict(periods_ms)
    for period_ms, share in SHARES.items():
        for _ in range(round(runs / days * share * period_ms / DAY_MS)):
            # Ids lie on both sides of the existing jobs', which would otherwise be in the last row group of each file.
            jobs[encode_ulid(now_ms + rng.randrange(-100 * DAY_MS, 100 * DAY_MS), rng.getrandbits(80))] = period_ms
    ticks = [
        (job_id, due_ms)
        for job_id, period_ms in sorted(jobs.items())
        for due_ms in range(rng.randrange(0, min(period_ms, DAY_MS), MINUTE_MS), DAY_MS, period_ms)
    ]
    rows = pa.concat_tables(_rows(ticks, rng)).combine_chunks()
    folder, files = ArchiveFolder(data_dir / FOLDER_NAME), list[HistoryFile]()
    for day in range(today - days, today):
        idle = [job_id for job_id, period_ms in periods_ms.items() if day % max(period_ms // DAY_MS, 1)]
        active = rows.filter(pc.invert(pc.is_in(rows["job_id"], pa.array(idle, pa.string()))))
        count = UNMERGED_FILES if day == today - 1 else math.ceil(len(active) / (FILE_RUNS_MAX // 2))
        for part in _split_by_time(active, count):
            files.append(_write(folder, len(files), part, day))
    _register(data_dir, files, list(periods_ms), created_ms=(today - days) * DAY_MS)
    return sum(file.runs for file in files), sum(file.size_bytes for file in files)


def _split_by_time(rows: pa.Table, count: int) -> Iterator[pa.Table]:
    numbers = pc.divide(pc.multiply(rows["due_at"].cast(pa.int64()), count), DAY_MS)
    return filter(len, (rows.filter(pc.equal(numbers, number)) for number in range(count)))


def _rows(ticks: list[tuple[str, int]], rng: random.Random) -> Iterator[pa.Table]:
    for start in range(0, len(ticks), 10_000):
        yield table_of(_run(job_id, due_ms, rng) for job_id, due_ms in ticks[start : start + 10_000])


def _run(job_id: str, due_ms: int, rng: random.Random) -> Run:
    """Return a finished HTTP callback."""
    attempts: list[Attempt] = []
    finished_ms = due_ms
    for outcome, status in [(AttemptOutcome.FAILED, 503)] * (rng.random() < FAILURE_RATE) + [_SUCCESS]:
        started_ms = finished_ms + int(rng.lognormvariate(3, 1))
        finished_ms = started_ms + int(rng.lognormvariate(4.5, 1.2))
        node, log_bytes = f"n{rng.randint(1, 3)}", int(rng.lognormvariate(4, 1))
        attempt = Attempt(attempt=len(attempts) + 1, node=node, outcome=outcome, status=status, log_bytes=log_bytes)
        attempts.append(replace(attempt, started_ms=started_ms, finished_ms=finished_ms))
    created_ms = due_ms - rng.randrange(3_000, 5_000)
    return Run(
        run_id=run_id_of(job_id, due_ms),
        job_id=job_id,
        job_version=1,
        team=f"team-{job_id[-1]}",
        kind=RunKind.SCHEDULED,
        due_ms=due_ms,
        release_ms=due_ms,
        priority=5,
        state=RunState.SUCCEEDED,
        attempt=len(attempts),
        token=len(attempts),
        retries=len(attempts) - 1,
        node=node,
        created_ms=created_ms,
        claimed_ms=created_ms,
        started_ms=started_ms,
        finished_ms=finished_ms,
        log_bytes=log_bytes,
        attempts=tuple(attempts),
    )


_SUCCESS = AttemptOutcome.SUCCEEDED, 200


def _write(folder: ArchiveFolder, sequence: int, rows: pa.Table, day: int) -> HistoryFile:
    """Move rows from 1970-01-01 to `day`, and store them as a file."""
    due_at = pc.add(rows["due_at"], pa.scalar(day * DAY_MS, pa.duration("ms")))
    rows = rows.set_column(rows.schema.get_field_index("due_at"), "due_at", due_at)
    write_sorted(path := folder.incoming(0), [rows], len(rows))
    file = HistoryFile(
        sequence=sequence,
        keep_hours=None,
        from_ms=pc.min(due_at).value,
        until_ms=pc.max(due_at).value,
        ended_ms=pc.max(ended_ms_of(rows)).as_py(),
        runs=len(rows),
        size_bytes=path.stat().st_size,
        sha256=sha256_of(path),
    )
    folder.publish(path, file)
    return file


def _register(data_dir: Path, files: list[HistoryFile], job_ids: list[str], *, created_ms: int) -> None:
    """List the files in the manifest, and backdate the jobs: a query skips files that are older than its job."""
    with open_stopped(data_dir) as store, Machine(store.environment).begin(write=True) as transaction:
        tables = transaction.tables
        for file in files:
            transaction.put(file_key(file), encode(file), db=tables.history_files)
        transaction.put(HISTORY_KEY, encode(HistoryStatus(sequence=len(files))), db=tables.meta)
        for job_id in job_ids:
            key = job_key(transaction, tables, job_id)
            job = decode_job(transaction.get(key, db=tables.jobs))
            transaction.put(key, encode(replace(job, created_ms=created_ms)), db=tables.jobs)
