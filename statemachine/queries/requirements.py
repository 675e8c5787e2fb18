"""Scan the jobs for what they require of a node, without decoding the rest of their records."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from statemachine.protocol.codec import decoder_of
from statemachine.store.checksums import CHECKSUM_BYTES, Transaction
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


def requirements_after(transaction: Transaction, tables: Tables, after_id: str) -> Iterator[tuple[str, object]]:
    """Yield the ID of each live job that follows `after_id`, and a hashable key.

    Jobs with equal keys can run on the same nodes, and need the same grants.
    """
    after = after_id.encode()
    while pairs := transaction.scan(tables.jobs, after, SCAN_BYTES).pairs:
        for key, stored in zip(pairs[::2], pairs[1::2], strict=True):
            job = _decode_job(stored[:-CHECKSUM_BYTES])
            yield key.decode(), (job.team, job.target.type, job.target.namespace, *job.run_on.items())
        after = pairs[-2]
