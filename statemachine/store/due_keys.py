"""The keys of the `due` index: a job's next tick, its stripe and its ID.

A burst is fired in order of job ID, so its rows must lie in that order, or each tick would rewrite a page of its own.
But its size is estimated from a random sample, which must be contiguous too. A hash therefore puts one job in 32 into
one of the first SAMPLE_STRIPES stripes, and all others into the last.
"""

from zlib import crc32

from statemachine.model.records import BUCKETS
from statemachine.store.keys import due_key

SAMPLE_STRIPES = 32
STRIPE_WEIGHT = 1024
"""The number of jobs that each row of one sample stripe stands for."""
AFTER_STRIPES = SAMPLE_STRIPES + 1


def stripe_of(job_id: str) -> int:
    """Return the job's stripe. It does not depend on the bucket, so each node owns a part of every stripe."""
    return min(crc32(job_id.encode()) // BUCKETS % STRIPE_WEIGHT, SAMPLE_STRIPES)


def tick_key(due_ms: int, job_id: str) -> bytes:
    return due_key(due_ms, stripe_of(job_id), job_id)
