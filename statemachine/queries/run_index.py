"""Read the tables that can list the runs of several jobs.

Most were not made for lists, so a method may have to read many rows for one result. It then yields None in between,
which lets the caller pause or give up.
"""

from collections.abc import Collection, Iterable, Iterator

from statemachine.dead.index import dead_run_ids
from statemachine.model.records import RunState
from statemachine.protocol.codec import decode_job, decode_timer
from statemachine.runs.lifecycle import RUN_ID_AT, TIMER_KINDS
from statemachine.runs.node_runs import has_unfinished_node_runs
from statemachine.store import run_filters
from statemachine.store.job_rows import JobRows
from statemachine.store.keys import U64, parent_id_of, split_fan_out_key, split_waiting_key
from statemachine.store.tables import TableReader

_TABLES_OF = {
    RunState.SCHEDULED: ("timers",),
    RunState.QUEUED: ("waiting", "parked", "group_queue_by_job", "destination_queue_by_job", "task_queue", "fan_outs"),
    RunState.CLAIMED: ("claims",),
    RunState.RUNNING: ("claims", "timers", "fan_outs"),
    RunState.RETRYING: ("timers",),
}
RUN_ID_IN = RUN_ID_AT | {"waiting": lambda key: split_waiting_key(key)[3], "fan_outs": split_fan_out_key}


class RunIndex(TableReader):
    """Sources of run ids. A `before_id` has the form of a run id."""

    def rows(self, prefix: str, before_id: str) -> Iterator[tuple[bytes, bytes]]:
        """Yield the id and the encoded record of every run under a prefix and before `before_id`, newest first."""
        return self._transaction.rows_before(prefix.encode(), before_id.encode(), db=self._tables.runs)

    def periods_of_node(self, node: str, before_id: str) -> Iterator[tuple[str, bool]]:
        """Yield, newest first, prefixes of run ids before `before_id`, and whether the node may have such a run."""
        return run_filters.periods_of_node(self._transaction, self._tables, node, before_id)

    def of_job(self, job_id: str, before_id: str) -> Iterator[str]:
        """Yield the ids of a job's runs before `before_id`, newest first. An id's run may have been archived."""
        due, _, rest = before_id.partition("-")
        other_id, _, suffix = rest.partition("-")
        # Among the runs that are due at that same time, the job id decides, and then the suffix.
        end = U64.pack(int(due, 16)) + (suffix.encode() if job_id == other_id else b"\xff" * (job_id < other_id))
        return JobRows(self._transaction, self._tables, job_id).run_ids_before(end)

    def finished(self, state: RunState, team: str | None, before_id: str) -> Iterator[str]:
        """Yield, newest first, ids that include those of the team's dead, cancelled or skipped runs."""
        if state is RunState.DEAD:
            return dead_run_ids(self._transaction, self._tables, team, before_id)
        return run_filters.run_ids_in_state(self._transaction, self._tables, state, before_id)

    def unfinished(self, states: Collection[RunState], before_id: str | None = None) -> Iterator[str | None]:
        """Yield, in any order and with repeats, ids that include those of all unfinished runs in these states.

        Runs from `before_id` on may be left out.
        """
        names = {name for state in states for name in _TABLES_OF.get(state, ())}
        kinds = {TIMER_KINDS.get(state) for state in states}
        # A parent that only waits for its node runs is in no table. It is found through them.
        needs_parents = "fan_outs" in names and has_unfinished_node_runs(self._transaction, self._tables)
        for name in (
            "claims",
            "timers",
            "waiting",
            "parked",
            "group_queue_by_job",
            "destination_queue_by_job",
            "task_queue",
            "fan_outs",
        ):
            if name in names or needs_parents:
                for key, value in self._rows_of(name, before_id):
                    run_id = RUN_ID_IN[name](key)
                    yield run_id if name in names and (name != "timers" or decode_timer(value).kind in kinds) else None
                    if needs_parents and run_id[13:].partition("-")[2].startswith("n"):
                        yield parent_id_of(run_id)

    def _rows_of(self, name: str, before_id: str | None) -> Iterable[tuple[bytes, bytes]]:
        if name == "claims" and before_id is not None:
            return self._claims_before(before_id)
        return self._transaction.cursor(db=getattr(self._tables, name))

    def _claims_before(self, before_id: str) -> Iterator[tuple[bytes, bytes]]:
        """A session's claims are in order of run ID, so one seek passes those of a whole burst that is not due yet."""
        cursor = self._transaction.cursor(db=self._tables.claims)
        found = cursor.first()
        while found:
            key = cursor.key()
            run_id = RUN_ID_IN["claims"](key)
            if run_id < before_id:
                yield cursor.item()
                found = cursor.next()
            else:
                found = cursor.set_range(key.removesuffix(run_id.encode()) + b"\xff")

    def deleted_jobs(self, team: str) -> Iterator[str | None]:
        """Yield ids that include those of the team's deleted jobs that still have a history."""
        name = team.encode()
        for _, value in self._transaction.cursor(db=self._tables.job_archive):
            job = decode_job(value) if name in value else None
            yield job.job_id if job is not None and job.team == team and job.deleted_ms is not None else None
