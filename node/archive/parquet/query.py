"""Find the newest runs of a selection, or the ticks of jobs, in history files. Blocking: call it in a thread."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial, reduce
from operator import attrgetter
from typing import BinaryIO, cast

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from node.archive.parquet.columns import (
    ENDED,
    KEY,
    SCHEMA,
    TICK,
    ended_ms_of,
    last_tick_ms_of,
    ran_on,
    runs_of,
    tick_entries_of,
)
from node.archive.parquet.files import open_parquet, sort_distinct
from node.archive.parquet.job_index import RowGroup, find_groups
from node.archive.selection import Newest, Selection, TickEntry, bound_at, due_ms_of
from node.base.s3 import RangeReader
from statemachine.history.retention import ended_ms
from statemachine.model.history_files import HistoryFile
from statemachine.model.records import Run, RunState

OpenFile = Callable[[HistoryFile], AbstractContextManager[BinaryIO]]

_NEWEST_FIRST = [(name, "descending") for name in ("due_at", "job_id", "id_suffix")]
_REPETITIVE = ("team", "kind", "state", "node", "outcome", "extra")
"""Columns with few distinct strings. Not expanding them makes a read 40% faster."""
CONVERTED_ROWS = 2_048
"""Rows turned into Python objects at once, which holds the GIL."""
TAIL_BYTES = 32 * 1024
"""Bytes to read from the end of a file. In a small file, they include the footer and the job index."""


class Query:
    """A search of a fixed set of files. Its methods raise OSError, or ValueError for a damaged file.

    It holds one row group and at most `bytes_max` of results at a time. `is_out_of_time` is called before each read
    with the number of runs found. If it returns True, the search stops as soon as it can return a partial result. It
    may also raise.
    """

    def __init__(
        self,
        files: Iterable[HistoryFile],
        open_file: OpenFile,
        *,
        bytes_max: int,
        is_out_of_time: Callable[[int], bool],
    ) -> None:
        self._files = sorted(files, key=attrgetter("until_ms"), reverse=True)
        self._open_file = open_file
        self._bytes_max = bytes_max
        self._is_out_of_time = is_out_of_time

    def newest(self, selection: Selection, limit: int) -> Newest:
        """Return the newest copies of up to `limit` selected runs."""
        found = self._search(self._files, selection, limit)
        if RunState.DEAD not in selection.states:
            return found.result()
        runs, cut_at = found.result()
        current: list[Run] = []
        for number, run in enumerate(runs):
            if self._is_out_of_time(len(current)) and number:
                return Newest(current, runs[number - 1].run_id)
            run = self._newest_copy(run, found.origins[run.run_id])
            if selection.matches(run):
                current.append(run)
        return Newest(current, cut_at)

    def ticks(self, job_ids: tuple[str, ...], first_ms: int, last_ms: int) -> dict[str, list[TickEntry]]:
        """Return, by job, every copy of the records and successful backfill runs of the ticks between two times.

        Both times are inclusive, and `job_ids` is sorted.
        """
        found: dict[str, list[TickEntry]] = defaultdict(list)
        selection = Selection(job_ids=job_ids, before_id=bound_at(last_ms + 1))

        def is_wanted(group: RowGroup) -> bool:  # A skipped range is filed under its first tick.
            return group.until_ms >= first_ms or RunState.SKIPPED in group.states

        for file in self._files:
            self._is_out_of_time(0)
            with self._open_file(file) as opened:
                for parquet, group in _groups(opened, file, selection, is_wanted):
                    rows = parquet.read_row_group(group.number, list(TICK), use_threads=False)
                    is_tick = pc.and_(_is_record_or_backfill(rows), pc.greater_equal(last_tick_ms_of(rows), first_ms))
                    rows = rows.filter(pc.and_(is_tick, _matches(partial(_select, rows), group, selection)))
                    for start in range(0, len(rows), CONVERTED_ROWS):
                        part = rows.slice(start, CONVERTED_ROWS)
                        for job_id, entry in zip(part["job_id"].to_pylist(), tick_entries_of(part), strict=True):
                            found[job_id].append(entry)
        return found

    def _newest_copy(self, run: Run, origin: HistoryFile) -> Run:
        """Return the run as its last redrive left it. That copy can be in a state that the search did not select."""
        if run.state is not RunState.DEAD:
            return run
        others = [file for file in self._files if file is not origin and file.from_ms <= run.due_ms <= file.until_ms]
        same = Selection.of_run(run.job_id, run.run_id, ended_ms(run))
        return max([run, *self._search(others, same, 1).result().runs], key=attrgetter("retries"))

    def _search(self, files: list[HistoryFile], selection: Selection, limit: int) -> _Results:
        results = _Results(selection, limit, self._bytes_max)
        first_ms, last_ms = selection.due_range_ms
        for file in files:
            if file.until_ms < first_ms or file.from_ms > last_ms or file.ended_ms < selection.ended_from_ms:
                continue
            # Files are in order of their last due time, so the results are complete for all later times.
            can_stop = file.until_ms < last_ms
            if not results.wanted.overlaps(0, file.until_ms) or (self._is_out_of_time(len(results)) and can_stop):
                results.cut(bound_at(file.until_ms + 1))
                break
            for runs in self._read(file, results):
                results.add(runs, file)
        return results

    def _read(self, file: HistoryFile, results: _Results) -> Iterator[list[Run]]:
        """Yield the file's runs that could enter the results, one row group at a time."""
        with self._open_file(file) as opened:
            for parquet, group in _groups(opened, file, results.wanted, results.wants):
                self._is_out_of_time(len(results))
                yield _read_group(parquet, group, results.wanted, results.limit + 1)


def _is_record_or_backfill(rows: pa.Table) -> pa.ChunkedArray:
    """Return whether each row is the record of a tick, or a backfill run that has succeeded."""
    suffixes = rows["id_suffix"].cast(pa.string())
    has_succeeded = pc.equal(rows["state"].cast(pa.string()), RunState.SUCCEEDED.value)
    return pc.or_(pc.equal(suffixes, ""), pc.and_(pc.starts_with(suffixes, "-b"), has_succeeded))


def _groups(
    opened: BinaryIO, file: HistoryFile, selection: Selection, is_wanted: Callable[[RowGroup], bool]
) -> Iterator[tuple[pq.ParquetFile, RowGroup]]:
    """Load and yield the wanted row groups that may have selected runs, the last one first."""
    buffer = _ReadAhead(opened, file.size_bytes)
    source, parquet = cast(BinaryIO, RangeReader(buffer.read, file.size_bytes)), None
    for group in filter(is_wanted, reversed(find_groups(source, selection))):
        parquet = parquet or open_parquet(source, _REPETITIVE)
        buffer.load(*_byte_range(parquet, group))
        yield parquet, group


def _select(rows: pa.Table, *names: str) -> pa.Table:
    return rows.select(names)


class _Results:
    """The newest runs found so far. Once it is full, `wanted` excludes older runs."""

    def __init__(self, selection: Selection, limit: int, bytes_max: int) -> None:
        self.wanted = selection
        self.limit = limit
        self.origins: dict[str, HistoryFile] = {}
        self._bytes_max = bytes_max
        self._runs: dict[str, tuple[Run, int]] = {}
        self._is_cut = False

    def __len__(self) -> int:
        return len(self._runs)

    def wants(self, group: RowGroup) -> bool:
        return self.wanted.overlaps(group.from_ms, group.until_ms)

    def add(self, runs: list[Run], origin: HistoryFile) -> None:
        for run in runs:
            if run.run_id not in self._runs or run.retries > self._runs[run.run_id][0].retries:
                self._runs[run.run_id] = run, len(msgspec.msgpack.encode(run))
                self.origins[run.run_id] = origin
        size = 0
        for count, run_id in enumerate(sorted(self._runs, reverse=True)[:-1], 1):
            size += self._runs[run_id][1]
            if count == self.limit or size >= self._bytes_max:
                self.cut(run_id)
                break

    def cut(self, from_id: str) -> None:
        """Give up the runs before `from_id`."""
        self._is_cut = True
        self.wanted = replace(self.wanted, from_id=max(from_id, self.wanted.from_id))
        self._runs = {run_id: entry for run_id, entry in self._runs.items() if run_id >= from_id}

    def result(self) -> Newest:
        runs = [self._runs[run_id][0] for run_id in sorted(self._runs, reverse=True)]
        return Newest(runs, self.wanted.from_id if self._is_cut else None)


def _byte_range(file: pq.ParquetFile, group: RowGroup) -> tuple[int, int]:
    metadata = file.metadata.row_group(group.number)
    first, last = metadata.column(0), metadata.column(metadata.num_columns - 1)
    last_start = last.dictionary_page_offset or last.data_page_offset
    return first.dictionary_page_offset or first.data_page_offset, last_start + last.total_compressed_size


def _read_group(file: pq.ParquetFile, group: RowGroup, selection: Selection, limit: int) -> list[Run]:
    """Return the group's newest selected runs. Columns are decoded in three stages, each only if rows are left."""
    columns: dict[str, pa.ChunkedArray] = {}

    def read(*names: str) -> pa.Table:
        if missing := [name for name in dict.fromkeys(names) if name not in columns]:
            columns.update(zip(missing, file.read_row_group(group.number, missing, use_threads=False), strict=True))
        return pa.table({name: columns[name] for name in names})

    positions = pc.indices_nonzero(_matches(read, group, selection))
    if len(positions):
        rows = read(*KEY, *ENDED).take(positions).append_column("position", positions)
        positions = sort_distinct(rows.filter(_is_in_range(rows, selection)), _NEWEST_FIRST, KEY)[:limit]["position"]
    return runs_of(read(*SCHEMA.names).take(positions)) if len(positions) else []


def _matches(read: Callable[..., pa.Table], group: RowGroup, selection: Selection) -> pa.ChunkedArray:
    """Return `Selection.matches` for each row, and false for most rows outside the range. `read` returns columns."""
    due_ms = read("due_at")[0].cast(pa.int64())
    first_ms, last_ms = selection.due_range_ms
    tests = [pc.greater_equal(due_ms, first_ms), pc.less_equal(due_ms, last_ms)]
    allowed = {
        "job_id": group.selected_jobs(selection),
        "team": None if selection.team is None else [selection.team],
        "state": selection.states or None,
    }
    tests += [pc.is_in(read(name)[0], pa.array(values, pa.string())) for name, values in allowed.items() if values]
    if selection.node is not None:
        tests.append(ran_on(read("node", "attempts"), selection.node))
    if selection.only_retried:
        tests.append(pc.greater(read("attempt")[0], 1))
    return reduce(pc.and_, tests)


def _is_in_range(rows: pa.Table, selection: Selection) -> pa.ChunkedArray:
    due_ms = rows["due_at"].cast(pa.int64())
    rest_of_id = pc.binary_join_element_wise("-", rows["job_id"], rows["id_suffix"], "")

    def is_before(run_id: str) -> pa.ChunkedArray:
        at_ms = due_ms_of(run_id)
        return pc.or_(pc.less(due_ms, at_ms), pc.and_(pc.equal(due_ms, at_ms), pc.less(rest_of_id, run_id[12:])))

    is_kept = pc.greater_equal(ended_ms_of(rows), selection.ended_from_ms)
    return pc.and_(is_kept, pc.and_not(is_before(selection.before_id), is_before(selection.from_id)))


class _ReadAhead:
    """A buffer that holds the end of `file`, and one other range, in memory.

    It combines the many small reads of a query into a few large ones. In S3, each read is a request.
    """

    def __init__(self, file: BinaryIO, size_bytes: int) -> None:
        self._file, self._size = file, size_bytes
        self._tail = self._range = self._fetch(max(size_bytes - TAIL_BYTES, 0), size_bytes)

    def load(self, start: int, end: int) -> None:
        """Hold this range in place of the previous one."""
        if start < self._tail[0]:
            self._range = self._fetch(start, end)

    def read(self, start: int, end: int) -> bytes:
        for offset, data in (self._tail, self._range):
            if offset <= start and end <= offset + len(data):
                return data[start - offset : end - offset]
        return self._fetch(start, end)[1]

    def _fetch(self, start: int, end: int) -> tuple[int, bytes]:
        self._file.seek(start)
        return start, self._file.read(max(min(end, self._size) - start, 0))
