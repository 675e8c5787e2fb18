"""Write, merge and read history files.

A file is sorted by job and due time, so one job's runs are in few row groups. All functions block: call them in a
thread. They raise OSError, or ValueError for a damaged file. Importing this module takes 0.1 s and 15 MB.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import reduce
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from node.archive.parquet.columns import KEY, SCHEMA, nodes_of, runs_of
from node.archive.parquet.job_index import IndexBuilder
from statemachine.model.records import Run, RunState

Source = Path | BinaryIO
"""A local file, or an open file that supports `seek`."""

GROUP_ROWS = 16_384
"""Maximum rows per row group. A query decodes whole groups, but each group makes the footer larger."""
GROUP_ROWS_MIN, GROUPS = 4_096, 32
"""A small file has smaller groups: about GROUPS of them."""
GROUP_BYTES_MAX = 8 * 1024 * 1024
"""Approximate limit on the decoded size of a row group, for runs with many attempts or long details."""
MERGE_BATCHES = 8
"""A merge reads each row group in this many batches, and holds about two batches per source."""

_ORDER = [(name, "ascending") for name in KEY] + [("retries", "descending")]
"""Only a redrive changes a finished run, and it increments `retries`. So the newest copy of a run sorts first."""
_ENCODINGS = {
    "job_id": "DELTA_BYTE_ARRAY",
    "id_suffix": "DELTA_BYTE_ARRAY",
    "due_at": "DELTA_BINARY_PACKED",
}


def write_tables(path: Path, parts: Sequence[pa.Table]) -> None:
    """Write the results of `table_of`, given in any order, to a new file."""
    write_sorted(path, [_sorted(pa.concat_tables(parts))], sum(map(len, parts)))


def merge_files(sources: Sequence[Source], path: Path) -> int:
    """Write the newest copy of each run in `sources` to a new file, and return the number of runs.

    Memory grows with the number of sources, not with their size.
    """
    with ExitStack() as stack:
        files = [stack.enter_context(open_parquet(source)) for source in sources]
        rows_max = sum(file.metadata.num_rows for file in files)
        return write_sorted(path, _merged([_batches(file) for file in files]), rows_max)


def read_runs(source: Source) -> Iterator[Run]:
    """Yield all runs of a file, in order of job and due time."""
    with open_parquet(source) as file:
        for batch in _batches(file):
            yield from runs_of(batch)


def job_counts(source: Source) -> Iterator[list[tuple[str, int]]]:
    """Yield batches of (job id, number of runs), in file order. A job can continue in the next batch."""
    with open_parquet(source) as file:
        for batch in file.iter_batches(GROUP_ROWS_MIN, columns=["job_id"], use_threads=False):
            job_ids, counts = pc.value_counts(batch["job_id"]).flatten()
            yield list(zip(job_ids.to_pylist(), counts.to_pylist(), strict=True))


def filter_file(source: Source, path: Path, mask: bytes) -> int:
    """Write the runs whose byte in `mask` is not 0 to a new file, and return their number."""

    def selected(file: pq.ParquetFile) -> Iterator[pa.Table]:
        start = 0
        for batch in _batches(file):
            yield batch.filter(is_selected.slice(start, len(batch)))
            start += len(batch)

    is_selected = pa.Array.from_buffers(pa.uint8(), len(mask), [None, pa.py_buffer(mask)]).cast(pa.bool_())
    with open_parquet(source) as file:
        return write_sorted(path, selected(file), len(mask) - mask.count(0))


def open_parquet(source: Source, dictionaries: Sequence[str] = ()) -> pq.ParquetFile:
    """Open a file, and verify page checksums on reading. The columns in `dictionaries` stay dictionary-encoded."""
    return pq.ParquetFile(source, read_dictionary=dictionaries, page_checksum_verification=True, pre_buffer=False)


def write_sorted(path: Path, parts: Iterable[pa.Table], rows_max: int) -> int:
    """Write up to `rows_max` rows that are already in file order to a new file, and return their number."""
    index, rows = IndexBuilder(), 0
    with pq.ParquetWriter(
        path,
        SCHEMA,
        compression="zstd",
        compression_level=3,
        use_dictionary=[name for name in SCHEMA.names if name not in _ENCODINGS],
        column_encoding=_ENCODINGS,
        write_statistics=["job_id", "due_at", "team", "state"],
        write_page_checksum=True,
        store_schema=False,
    ) as writer:
        for group in _row_groups(parts, min(GROUP_ROWS, max(GROUP_ROWS_MIN, rows_max // GROUPS))):
            writer.write_table(group)
            _add_to_index(index, group)
            rows += len(group)
    with path.open("r+b") as file:
        index.insert_into(file)
    pa.default_memory_pool().release_unused()
    return rows


def _add_to_index(index: IndexBuilder, group: pa.Table) -> None:
    def distinct(column: pa.ChunkedArray) -> list[str]:
        return list(pc.unique(column).to_pylist())

    due = pc.min_max(group["due_at"])
    index.add_group(
        distinct(group["job_id"]),
        due["min"].value,
        due["max"].value,
        states=distinct(group["state"]),
        teams=distinct(group["team"]),
        teams_with_dead_runs=distinct(group["team"].filter(pc.equal(group["state"], RunState.DEAD))),
        nodes=nodes_of(group),
    )


def _row_groups(parts: Iterable[pa.Table], group_rows: int) -> Iterator[pa.Table]:
    pending = SCHEMA.empty_table()
    for part in parts:
        pending = pa.concat_tables([pending, part])
        while len(pending) >= group_rows or pending.nbytes > GROUP_BYTES_MAX:
            rows = group_rows
            while rows > 1 and pending.slice(0, rows).nbytes > GROUP_BYTES_MAX:
                rows //= 2
            yield pending.slice(0, rows)
            pending = pending.slice(min(rows, len(pending)))
    if len(pending):
        yield pending


def _batches(file: pq.ParquetFile) -> Iterator[pa.Table]:
    for number in range(file.num_row_groups):
        rows = file.metadata.row_group(number).num_rows // MERGE_BATCHES + 1
        for batch in file.iter_batches(rows, row_groups=[number], use_threads=False):
            yield pa.Table.from_batches([batch])


def _merged(sources: Sequence[Iterator[pa.Table]]) -> Iterator[pa.Table]:
    """Merge sorted streams. Rows before the smallest key that any stream has reached are complete."""
    reached: dict[int, tuple[object, ...]] = dict.fromkeys(range(len(sources)), ())
    pending = [SCHEMA.empty_table()]
    while reached:
        number = min(reached, key=reached.__getitem__)
        batch = next(sources[number], None)
        if batch is None:
            del reached[number]
            continue
        reached[number] = _key_at(batch, len(batch) - 1)
        pending.append(batch)
        if len(pending) > len(sources):
            complete, rest = _split(_sorted(pa.concat_tables(pending)), min(reached.values()))
            pending = [rest]
            yield complete
    yield _sorted(pa.concat_tables(pending))


def _split(rows: pa.Table, key: tuple[object, ...]) -> tuple[pa.Table, pa.Table]:
    """Split sorted rows into those before `key` and the rest."""
    position = bisect_left(range(len(rows)), key, key=lambda row: _key_at(rows, row))
    return rows.slice(0, position), rows.slice(position)


def _key_at(rows: pa.Table, row: int) -> tuple[object, ...]:
    return rows["job_id"][row].as_py(), rows["due_at"][row].value, rows["id_suffix"][row].as_py()


def _sorted(rows: pa.Table) -> pa.Table:
    """Sort rows into file order, and keep only the newest copy of each run.

    Rows that were created at different times are not copies but a doubled tick, which `horae verify` must find.
    """
    return sort_distinct(rows, _ORDER, (*KEY, "created_offset_ms"))


def sort_distinct(rows: pa.Table, by: Sequence[tuple[str, str]], key: Sequence[str]) -> pa.Table:
    """Sort rows, and drop each one that equals its predecessor in the `key` columns."""
    if len(rows) < 2:
        return rows
    rows = rows.combine_chunks()
    order = pc.sort_indices(rows, by)
    changes = (pc.not_equal(column[1:], column[:-1]) for column in rows.select(key).take(order).columns)
    return rows.take(pa.concat_arrays([order[:1], order[1:].filter(reduce(pc.or_, changes).combine_chunks())]))
