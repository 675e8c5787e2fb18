"""A job's *timing*: the fields that decide its ticks, and which of the late ones run.

The `due` index has a digest of it. The ticker thus reads one job of a burst, and not each of the thousands that are
like it. The digest is stored, so a change of these fields needs a new cluster version.
"""

from hashlib import blake2b
from operator import attrgetter

from msgspec import msgpack

from statemachine.model.records import Job
from statemachine.model.targets import NoopTarget

DIGEST_BYTES = 12
"""Enough that no team can find a timing with the digest of another team's."""
_FIELDS = (
    *("expressions", "run_at_ms", "tz", "dst_gap", "dst_fold", "interval_mode", "starts_at_ms", "ends_at_ms"),
    *("jitter_s", "hash_seed", "exclude_calendars"),
    *("misfire_policy", "misfire_grace_s", "has_long_default_grace", "misfire_window_s"),
)
_values_of = attrgetter(*_FIELDS)
_pack = msgpack.Encoder().encode


def timing_digest(job: Job) -> bytes:
    """Return the digest of a job's timing, or b"" if its ticks also depend on its past edits, moves or pauses."""
    is_catching_up = job.interruptions and job.misfire_policy == "catch_up"
    if job.earlier_schedules or job.moves is not None or is_catching_up:
        return b""
    return blake2b(_pack(_values_of(job)), digest_size=DIGEST_BYTES).digest()


def timing_of(job: Job) -> Job:
    """Return a job that has only this job's timing, and so can stand for all jobs with the same digest."""
    timing = dict(zip(_FIELDS, _values_of(job), strict=True))
    return Job(job_id="", name="", team="", target=NoopTarget(), created_ms=0, updated_ms=0, **timing)
