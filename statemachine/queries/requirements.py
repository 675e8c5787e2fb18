"""Scan the jobs for what they require of a node, without decoding the rest of their records."""

from collections.abc import Hashable, Iterator
from typing import NamedTuple

import msgspec

from statemachine.protocol.codec import decoder_of
from statemachine.store.checksums import CHECKSUM_BYTES, Transaction
from statemachine.store.keys import KEY_BYTES_MAX
from statemachine.store.shelves import without_shelf
from statemachine.store.tables import Tables

SCAN_BYTES = 256 * 1024
"""Rows that are read in one step, and ahead of the next: about 700 jobs."""


class _Target(msgspec.Struct):
    type: str
    namespace: str | None = None


class _Job(msgspec.Struct):
    team: str
    target: _Target
    run_on: dict[str, str] = {}


_decode_job = decoder_of(_Job)


class Requirements(NamedTuple):
    place: str
    """The job's key in the table."""
    job_id: str
    kind: Hashable
    """Jobs of the same kind can run on the same nodes, and need the same grants."""


def requirements_after(transaction: Transaction, tables: Tables, place: str) -> Iterator[Requirements]:
    after = place.encode()[:KEY_BYTES_MAX]
    while pairs := transaction.scan(tables.jobs, after, SCAN_BYTES).pairs:
        for key, stored in zip(pairs[::2], pairs[1::2], strict=True):
            job = _decode_job(stored[:-CHECKSUM_BYTES])
            kind = job.team, job.target.type, job.target.namespace, *job.run_on.items()
            yield Requirements(key.decode(), without_shelf(key).decode(), kind)
        after = pairs[-2]
