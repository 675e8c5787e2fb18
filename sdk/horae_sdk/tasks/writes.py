"""The changes that callers make to one-offs, as data that can be stored and sent later."""

import secrets
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from itertools import batched
from typing import Any, Literal, cast

import msgspec

from horae_sdk._json import encode_json
from horae_sdk._requests import RETRY_KEY_PREFIX
from horae_sdk.errors import Conflict, NotFound, Refused, from_problem
from horae_sdk.models import JobRequest, JobRequestPatch
from horae_sdk.tasks.jobs import Jobs, naming
from horae_sdk.tasks.times import seconds_of, time_fields

BATCH_CALLS_MAX = 2_500
BATCH_BYTES_MAX = 16 * 2**20


class Write(msgspec.Struct, frozen=True):
    """A change of the one-off with a key. `fields` is its job, or its new time for `move`.

    `create` is a put whose key is new, which needs no read.
    """

    kind: Literal["create", "put", "move", "delete"]
    task: str
    key: str
    fields: dict[str, Any] = {}
    idempotency_key: str | None = None

    def for_later(self) -> Write:
        """Return a write that is plain JSON, and has the same effect however late and often it is sent.

        Its delay becomes a time, at which a key runs only once.
        """
        fields = msgspec.json.decode(encode_json(self.fields))
        if "run_in" in fields:
            if (delay_s := seconds_of(fields.pop("run_in"))) is None:
                raise ValueError(f"{self.task}: the delay must be a duration such as 90s, 1h30m or 3d.")
            fields |= time_fields(datetime.fromtimestamp(time.time() + delay_s, UTC))
        kind = "put" if self.kind == "create" else self.kind
        return Write(kind, self.task, self.key, fields, RETRY_KEY_PREFIX + secrets.token_hex(16))


def combined(earlier: Write, later: Write) -> Write:
    """Return one write with the effect of two that are made for one key at the same moment. Both are `for_later`."""
    if later.kind != "move" or earlier.kind == "move":
        return later
    if earlier.kind == "delete":
        return earlier
    return Write("put", later.task, later.key, earlier.fields | later.fields, later.idempotency_key)


def send(jobs: Jobs, writes: Sequence[Write]) -> bool:
    """Make one write and return its result, or several creates or puts with different keys. Raises ClientError."""
    if len(writes) != 1:
        return _put_all(jobs, writes)
    [write] = writes
    return {"create": _create, "put": _put, "move": _move, "delete": _delete}[write.kind](jobs, write)


def _create(jobs: Jobs, write: Write) -> bool:
    with naming(write.fields["name"]):
        jobs.client.create_job(cast(JobRequest, write.fields))
    return True


def _put(jobs: Jobs, write: Write) -> bool:
    try:
        with naming(write.fields["name"]):
            job = jobs.client.put_job(cast(JobRequest, write.fields), idempotency_key=write.idempotency_key)
    except Conflict as error:
        if not _was_made_before(error):
            raise
        return True
    return not job.get("already_started")


def _was_made_before(error: Refused) -> bool:
    """Return whether a put repeats one whose job is gone."""
    return error.problem.get("type") == "urn:horae:error:already-deleted"


def _put_all(jobs: Jobs, writes: Sequence[Write]) -> bool:
    lines = [encode_json(write.fields) for write in writes]
    size = min(BATCH_CALLS_MAX, BATCH_BYTES_MAX // max(map(len, lines), default=1))
    for batch in batched(lines, size, strict=False):
        store = jobs.client.create_jobs if writes[0].kind == "create" else jobs.client.put_jobs
        for result in store(cast(Any, batch)):
            if "problem" in result and not _was_made_before(error := from_problem(result["problem"])):
                with naming(jobs.name(writes[0].task)):
                    raise error
    return True


def _move(jobs: Jobs, write: Write) -> bool:
    try:
        found = jobs.client.task_status(jobs.application, write.task, write.key, team=jobs.team)
        if found["run"] is not None and found["run"]["state"] not in ("scheduled", "queued", "retrying"):
            return False
        jobs.client.patch_job(found["job"]["job_id"], cast(JobRequestPatch, {"run_at": None, **write.fields}))
    except NotFound:
        return False
    except Conflict as error:
        if any(field["path"] == "run_at" for field in error.errors):
            return False  # It has started since the read.
        raise
    return True


def _delete(jobs: Jobs, write: Write) -> bool:
    try:
        job = jobs.client.get_job(jobs.name(write.task, write.key), jobs.team)
        deleted = jobs.client.delete_job_by_id(job["job_id"])
    except NotFound:
        return False
    return bool(deleted.get("dropped_runs")) or datetime.fromisoformat(str(job["run_at"])).timestamp() > time.time()
