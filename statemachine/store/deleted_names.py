"""The index that finds deleted jobs by name, for as long as their history is kept.

The key of `deleted_names` is the digest of the name and a *position*: the team, and then the newest deletion first.
"""

from collections.abc import Iterator

from statemachine.model.limits import INT_MAX
from statemachine.model.records import Job
from statemachine.model.targets import TaskTarget
from statemachine.store.checksums import Transaction
from statemachine.store.keys import KEY_BYTES_MAX, SEPARATOR, bounded_team, pair_prefix, team_prefix
from statemachine.store.tables import Tables


def position_of(job: Job) -> str:
    """Return a deleted job's position among those of its name."""
    assert job.deleted_ms is not None
    return f"{job.team}\0{INT_MAX - job.deleted_ms:016x}{job.job_id}"


def index_deleted(transaction: Transaction, tables: Tables, job: Job) -> None:
    if _is_indexed(job):
        transaction.put(_key(job), job.job_id.encode(), db=tables.deleted_names)


def unindex_deleted(transaction: Transaction, tables: Tables, job: Job) -> None:
    if _is_indexed(job):
        transaction.delete(_key(job), db=tables.deleted_names)


def deleted_ids(transaction: Transaction, tables: Tables, team: str | None, name: str, after: str) -> Iterator[str]:
    """Yield the IDs of the deleted jobs of this name, in a team or in all, that follow a position."""
    digest = pair_prefix(name)
    prefix = digest if team is None else digest + team_prefix(bounded_team(team))
    start = (digest + after.encode() + SEPARATOR)[:KEY_BYTES_MAX]
    return (job_id.decode() for _, job_id in transaction.rows(prefix, start, db=tables.deleted_names))


def _is_indexed(job: Job) -> bool:
    """Leave out the millions of finished calls of tasks, which are found by their key (jobs/completed.py)."""
    return not (job.is_completed and type(job.target) is TaskTarget)


def _key(job: Job) -> bytes:
    return pair_prefix(job.name) + position_of(job).encode()
