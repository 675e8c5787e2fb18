"""The index that finds a job's row groups in a history file.

Parsing a Parquet footer takes milliseconds, which is too slow when a query has to rule out thousands of files. This
index answers in microseconds. It sits between the last row group and the footer, where Parquet readers ignore it:

    row groups | Bloom filters | directory | directory size, CRC-32, magic | footer | footer size, "PAR1"
"""

import os
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from hashlib import blake2b
from struct import Struct
from typing import BinaryIO
from zlib import crc32

import msgspec

from node.archive.selection import Selection
from statemachine.model.records import RunState

_TRAILER = Struct("<II4s")
_MAGIC = b"HJI1"
_PARQUET_END = Struct("<I4s")
_BLOCK = Struct("<QI")
"""A block of a Bloom filter: 64 bits and their CRC-32. Without it, a flipped bit would hide a job's runs."""
_KEYS_PER_BLOCK = 8
"""Gives about 3% false positives for 1.5 bytes per job."""
_DEAD, _TEAM, _NODE = "/", "+", "@"
"""A filter holds the group's job ids and, after these prefixes, its teams with dead runs, its teams and its nodes."""
_PROBES_MAX = 32
"""For more jobs than this, most filters give a false positive."""


class RowGroup(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The directory entry of a row group. Ranges are inclusive."""

    number: int
    first_job_id: str
    last_job_id: str
    from_ms: int
    until_ms: int
    states: tuple[str, ...]
    filter_offset: int
    """The position of the Bloom filter, in bytes before the directory."""
    filter_blocks: int
    has_teams_and_nodes: bool = False
    """Whether the filter has all teams and nodes. Without them, only jobs and the teams with dead runs are in it."""

    def selected_jobs(self, selection: Selection) -> tuple[str, ...] | None:
        """Return the selection's job ids that are in this group's range, or None if it selects any job."""
        ids = selection.job_ids if selection.job_id is None else (selection.job_id,)
        return ids and ids[bisect_left(ids, self.first_job_id) : bisect_right(ids, self.last_job_id)]


_decode_directory = msgspec.msgpack.Decoder(list[RowGroup]).decode


class IndexBuilder:
    """The index of a file that is being written."""

    def __init__(self) -> None:
        self._groups: list[RowGroup] = []
        self._filters: list[bytes] = []
        self._filter_bytes = 0

    def add_group(
        self,
        job_ids: list[str],
        from_ms: int,
        until_ms: int,
        *,
        states: list[str],
        teams: Iterable[str],
        teams_with_dead_runs: Iterable[str],
        nodes: Iterable[str],
    ) -> None:
        """Add the next row group, given its distinct job ids in order and its range of due times."""
        named = {_DEAD: teams_with_dead_runs, _TEAM: teams, _NODE: nodes}
        keys = job_ids + [prefix + name for prefix, names in named.items() for name in names]
        words = [0] * (len(keys) // _KEYS_PER_BLOCK + 1)
        for key in keys:
            position, bits = _hash(key)
            words[position % len(words)] |= bits
        self._filters.append(b"".join(_BLOCK.pack(word, _checksum(word)) for word in words))
        self._filter_bytes += len(self._filters[-1])
        ranges = job_ids[0], job_ids[-1], from_ms, until_ms
        self._groups.append(RowGroup(len(self._groups), *ranges, tuple(states), self._filter_bytes, len(words), True))

    def insert_into(self, file: BinaryIO) -> None:
        """Insert the index into a complete Parquet file. The footer stays valid, because no row group moves."""
        start = file.seek(_footer_start(file))
        footer = file.read()
        directory = msgspec.msgpack.encode(self._groups)
        file.seek(start)
        file.writelines(reversed(self._filters))
        file.write(directory + _TRAILER.pack(len(directory), crc32(directory), _MAGIC) + footer)


def find_groups(file: BinaryIO, selection: Selection) -> list[RowGroup]:
    """Return the row groups that may contain selected runs. Raise ValueError if the index is damaged."""
    end = _footer_start(file) - _TRAILER.size
    size, checksum, magic = _TRAILER.unpack(_read(file, end, _TRAILER.size))
    start = end - size
    if magic != _MAGIC or crc32(directory := _read(file, start, size)) != checksum:
        raise ValueError("the job index is damaged")
    team_prefix = _DEAD if selection.states == {RunState.DEAD} else _TEAM
    named = {team_prefix: selection.team, _NODE: selection.node}

    def may_match(group: RowGroup) -> bool:
        if selection.states and selection.states.isdisjoint(group.states):
            return False
        job_ids = group.selected_jobs(selection)
        if job_ids is not None and len(job_ids) <= _PROBES_MAX and not any(may_contain(group, job) for job in job_ids):
            return False
        return selection.overlaps(group.from_ms, group.until_ms) and all(
            may_contain(group, prefix + name)
            for prefix, name in named.items()
            if name is not None and (group.has_teams_and_nodes or prefix == _DEAD)
        )

    def may_contain(group: RowGroup, key: str) -> bool:
        position, bits = _hash(key)
        offset = start - group.filter_offset + position % group.filter_blocks * _BLOCK.size
        word, checksum = _BLOCK.unpack(_read(file, offset, _BLOCK.size))
        if checksum != _checksum(word):
            raise ValueError("a Bloom filter is damaged")
        return bool(word & bits == bits)

    return list(filter(may_match, _decode_directory(directory)))


def _hash(key: str) -> tuple[int, int]:
    """Return a number that selects the key's block, and the four bits that the key sets in it."""
    high, low, a, b, c, d = blake2b(key.encode(), digest_size=6).digest()
    return high << 8 | low, 1 << (a & 63) | 1 << (b & 63) | 1 << (c & 63) | 1 << (d & 63)


def _checksum(word: int) -> int:
    return crc32(word.to_bytes(8, "little"))


def _footer_start(file: BinaryIO) -> int:
    end = file.seek(0, os.SEEK_END) - _PARQUET_END.size
    size, _ = _PARQUET_END.unpack(_read(file, end, _PARQUET_END.size))
    return int(end - size)


def _read(file: BinaryIO, offset: int, size: int) -> bytes:
    if offset >= 0:
        file.seek(offset)
        if len(data := bytes(file.read(size))) == size:
            return data
    raise ValueError("the file is truncated")
