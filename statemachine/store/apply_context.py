"""The working set of one apply: cached reads, buffered writes and emitted events.

Every run touches sessions, counters and buckets, so these are decoded and written once per apply. The context does not
outlive the apply, so an aborted transaction leaves no state in memory.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from statemachine.model.clock import cluster_clock_ms, is_clock_skewed
from statemachine.model.grace import grace_ms
from statemachine.model.job_spec import Notify
from statemachine.model.limits import BULK_RUNS_MAX, CLOCK_SKEW_MAX_MS, OUTAGE_MIN_MS, ROWS_PER_RUN, RUN_WEIGHT_BYTES
from statemachine.model.records import (
    AuditEntry,
    BucketOwner,
    ClaimCounts,
    Counters,
    Job,
    RollupEntry,
    Run,
    Scheduling,
    Session,
    Team,
)
from statemachine.model.timekeeping import Gaps, Timekeeping, age_cutoff_ms
from statemachine.model.workers import WorkerPool, WorkerSession
from statemachine.protocol.codec import (
    APPLYING_VERSION,
    decode_bucket,
    decode_counters,
    decode_job,
    decode_run,
    decode_scheduling,
    decode_session,
    decode_team,
    decoder_of,
    encode,
    encode_all,
    encode_event,
    encode_run,
)
from statemachine.protocol.commands import AnyEvent
from statemachine.protocol.events import RunsChanged, TasksReady, change_of
from statemachine.store.checksums import Table, Transaction
from statemachine.store.destinations import Destinations
from statemachine.store.groups import Groups
from statemachine.store.health_counts import HealthCounts
from statemachine.store.interruptions import note_clock_step
from statemachine.store.job_rows import JobRows, rows_of_jobs
from statemachine.store.keys import U16, U64, bucket_of, job_id_of
from statemachine.store.ready_queue import Reachability, Targets, Topology, WaitingQueue
from statemachine.store.rollup_queue import push_entries
from statemachine.store.run_filters import PERIOD_DIGITS, drop_empty_periods, index_runs, unindex_state
from statemachine.store.sessions import NodeState, Workers
from statemachine.store.shelves import key_on, set_deleted
from statemachine.store.tables import CLOCK_KEY, COUNTERS_KEY, SCHEDULING_KEY, TIMEKEEPING_KEY, Tables
from statemachine.store.tasks import Tasks
from statemachine.store.usage import Usage

EVERY_NODE = "*"
"""The topic of events for all nodes. An event for one node uses its id as the topic."""
WATCHERS = "*runs"
"""The topic of run changes, which only observers need."""
POLLS = "*polls"
"""The topic of the events that end the wait of a task worker's poll."""
NO_OWNER = BucketOwner(node=None, epoch=0)
NEVER_PAUSED = Scheduling()
NO_TIME = -1
"""The value of `now_ms` until the apply has seen a valid command."""

_decode_timekeeping = decoder_of(Timekeeping)
_new_tuple = tuple.__new__  # The constructor of a NamedTuple is a Python function.

Step = Callable[["ApplyContext"], None]


class Event(NamedTuple):
    """An encoded event and its topic."""

    topic: str
    body: bytes


class _Counts(msgspec.Struct):
    """The changes of one apply to `Counters`."""

    by_field: dict[str, int] = {}
    ticks_skipped: dict[str, int] = {}
    repairs: dict[str, int] = {}


class ApplyContext:
    """The reads and writes of one apply. `proposer` is the node that proposed the entry."""

    def __init__(self, transaction: Transaction, tables: Tables, proposer: str) -> None:
        self.transaction, self.tables, self.proposer = transaction, tables, proposer
        self.version = APPLYING_VERSION.get()
        """The cluster version. Changed behaviour depends on it; see "Making a change" in DESIGN.md."""
        self.subject: str | None = None
        """Id of the job or run being processed. If an exception is raised now, that job is quarantined."""
        self.caller: str | None = None
        """The caller whose command is being applied, if it is audited (access/audit_actor.py)."""
        self.audit_entries: list[AuditEntry] = []
        """The entries that `store_audit_entries` has yet to write (access/audit.py)."""
        self.items = 0
        """Batch items processed so far: the work that a rollback discards."""
        self.deferred: list[Step] | None = None
        """Set during recovery: maintenance is added here to run in its own steps, so it cannot fail a command."""
        self._has_quarantine = transaction.count(tables.quarantine) > 0
        self._proposer_ms = self._now_ms = NO_TIME
        self._clock_ms = self._stored_clock_ms = read_clock_ms(transaction, tables)
        self.timekeeping = read_timekeeping(transaction, tables)
        """None until the leader keeps the time. The clock is then the median of the sessions' (model/clock.py)."""
        self._clocks_changed = False
        self._clock_range_ms: tuple[int, int] | None = None
        """The lowest and highest of the clock readings and the stored clock, when they were last read."""
        self.scheduling = read_scheduling(transaction, tables)
        self.events: list[Event] = []
        self.waiting, self.workers = WaitingQueue(transaction, tables), Workers(transaction, tables)
        self.usage, self.targets = Usage(transaction, tables), Targets(transaction, tables)
        self.reachability, self.destinations = Reachability(transaction, tables), Destinations(transaction, tables)
        self.groups, self.tasks = Groups(transaction, tables), Tasks(transaction, tables)
        self._teams: dict[str, Team | None] = {}
        self.freed: set[str] = set()
        """The scopes (`keys.overlap_scope`) whose parked runs may have become unblocked (runs/overlap/promotion.py)."""
        self.redefined: set[str] = set()
        """Jobs that were changed or deleted; their waiting runs may be superseded."""
        self.returned_by: dict[str, str | None] = {}
        """The node that withdrew each run, probably because it had no slot. Dispatch tries the others first."""
        self.new_walks: set[str] = set()
        """Jobs that the current command has changed, and whose walks have yet to take their first step (walks.py)."""
        self._bulk_runs: dict[str, int] = {}
        self._stopping: dict[str, bool] = {}
        self._jobs: dict[str, Job | None] = {}
        self._rows: dict[str, JobRows] = {}
        self._runs: dict[str, Run] = {}
        self._last_read: dict[str, Run] = {}  # The checks of one command often read a run again.
        self._changed_runs: dict[str, None] = {}
        self._periods_with_drops: set[str] = set()
        self._buckets: dict[int, BucketOwner] = {}
        self._nodes: dict[str, NodeState] | None = None
        self._stored_sessions: dict[str, Session] = {}
        self._topology: Topology | None = None
        self._rollup_entries: list[RollupEntry] = []
        self._counts = _Counts()

    # Failure isolation

    def each[T](self, items: Iterable[T], subject_of: Callable[[T], str] = str) -> Iterator[T]:
        """Iterate over a batch, with `subject` set to the job id or run id of the current item."""
        outer = self.subject
        for item in items:
            self.subject = subject_of(item)
            self.items += 1
            yield item
            self.subject = outer

    def is_quarantined(self, subject: str) -> bool:
        """Return whether the job of this job id or run id is quarantined."""
        if not self._has_quarantine:
            return False
        key = job_id_of(subject).encode()
        return bool(key) and self.transaction.get(key, db=self.tables.quarantine) is not None

    # Bounded work

    @cached_property
    def history_reads(self) -> defaultdict[str, int]:
        """The runs that were loaded to find or walk unfinished ones, by team (unfinished.py)."""
        return defaultdict(int)

    def extra_weight(self, run: Run) -> int:
        """Return how many further runs a large one counts as in the limits of an apply."""
        return len(encode_run(run)) // RUN_WEIGHT_BYTES

    def charge_bulk(self, team: str, run: Run) -> None:
        """Count a run that a command changes among many. One apply can contain a thousand such commands."""
        self._bulk_runs[team] = self._bulk_runs.get(team, 0) + 1 + self.extra_weight(run)

    def charge_rows(self, team: str, rows: int) -> None:
        """Count small rows that a command reads, like `charge_bulk`."""
        self._bulk_runs[team] = self._bulk_runs.get(team, 0) + rows // ROWS_PER_RUN

    def has_bulk_budget(self, team: str) -> bool:
        """Return whether the team has been charged less than BULK_RUNS_MAX in this apply."""
        return self._bulk_runs.get(team, 0) < BULK_RUNS_MAX

    # Time

    def observe_clock(self, wall_ms: int) -> None:
        """Advance the cluster clock to a command's timestamp or, before the first SetClock, the proposer's reading.

        Either only moves forward here, because a command may have been delayed. A skewed reading is left for the
        next renewal to correct, because a node that knows its clock is wrong puts cluster time in its other commands.
        """
        node_state = self.nodes.get(self.proposer)
        if self.timekeeping is not None:
            if node_state is not None and may_advance_clock(node_state.session, wall_ms, self._clock_ms):
                self._move_clock(wall_ms)
        elif (
            node_state is not None
            and wall_ms > node_state.wall_ms
            and node_state.session.live
            and not is_clock_skewed(node_state.wall_ms, self._stored_clock_ms)
        ):
            node_state.wall_ms = wall_ms
            self._clocks_changed = True
        if wall_ms > self._proposer_ms:
            self._proposer_ms = wall_ms
            self._clocks_changed = True

    def set_clock(self, now_ms: int, timekeeping: Timekeeping) -> None:
        """Move the cluster clock in either direction. The proposer's earlier timestamps no longer count."""
        if timekeeping != self.timekeeping:
            self.transaction.put(TIMEKEEPING_KEY, encode(timekeeping), db=self.tables.meta)
        self.timekeeping, self._proposer_ms, self._clock_range_ms = timekeeping, now_ms, None
        self._move_clock(now_ms)

    def _move_clock(self, to_ms: int) -> None:
        from_ms = self._clock_ms or to_ms
        # An idle cluster also commits nothing for some seconds, but leaves no tick overdue.
        if to_ms - from_ms > CLOCK_SKEW_MAX_MS or (to_ms - from_ms >= OUTAGE_MIN_MS and self._has_tick(from_ms, to_ms)):
            note_clock_step(self.transaction, self.tables, from_ms, to_ms)
        self._clock_ms, self._clocks_changed = to_ms, True

    def _has_tick(self, from_ms: int, until_ms: int) -> bool:
        """Return whether a tick that should have been fired is due in the period, or may be, as a timed pause ends."""
        cursors = (self.transaction.cursor(db=table) for table in (self.tables.due, self.tables.pause_ends))
        is_due = any(one.set_range(U64.pack(from_ms)) and one.key() < U64.pack(until_ms) for one in cursors)
        return is_due and self.scheduling.pause is None

    def grace_ms(self, job: Job, release_ms: int) -> int:
        """Return how long the job's tick may wait after `release_ms` before it counts as missed."""
        return grace_ms(job, release_ms, self.scheduling.downtime)

    def invalidate_clock(self) -> None:
        """Recompute the cluster clock on next use, after a session changed."""
        self._clocks_changed = True
        self._clock_range_ms = None

    @property
    def clock_ms(self) -> int | None:
        """The cluster clock, or None before the first session."""
        if self._clocks_changed:
            self._read_clocks()
        return self._clock_ms

    @property
    def now_ms(self) -> int:
        """The time of this apply: the proposer's clock, or the cluster clock if the proposer is behind it or skewed."""
        if self._clocks_changed:
            self._read_clocks()
        return self._now_ms

    def age_cutoff_ms(self, age_ms: int, now_ms: int | None = None) -> int:
        """Return the time up to which records are `age_ms` old, not counting time that the cluster clock skipped."""
        gaps = () if self.timekeeping is None else self.timekeeping.gaps
        return age_cutoff_ms(gaps, self.now_ms if now_ms is None else now_ms, age_ms)

    def is_clock_skewed(self, wall_ms: int) -> bool:
        """Return whether a wall clock is too far from the cluster clock to be trusted."""
        if self.timekeeping is not None:
            return is_clock_skewed(wall_ms, self._clock_ms)
        if self._clock_range_ms is not None:
            # The cluster clock is one of the readings, and commands only move a reading up to the proposer's time. So
            # a batch of reports, each with its own time, needs no new median.
            low_ms, high_ms = self._clock_range_ms
            if max(high_ms, self._proposer_ms) - CLOCK_SKEW_MAX_MS <= wall_ms <= low_ms + CLOCK_SKEW_MAX_MS:
                return False
        return is_clock_skewed(wall_ms, self.clock_ms)

    def off_at_ms(self, wall_ms: int) -> int | None:
        """Return the stored cluster time if `wall_ms` is skewed from it, else None (see `Session.off_at_ms`)."""
        clock_ms = self._stored_clock_ms if self.timekeeping is None else self._clock_ms
        return clock_ms if is_clock_skewed(wall_ms, clock_ms) else None

    def _read_clocks(self) -> None:
        self._clocks_changed = False
        if self.timekeeping is None:
            self._read_median()
        clock_ms, self._now_ms = self._clock_ms, self._proposer_ms
        if clock_ms is not None and (self._proposer_ms < clock_ms or is_clock_skewed(self._proposer_ms, clock_ms)):
            self._now_ms = clock_ms

    def _read_median(self) -> None:
        sessions = [node_state.current() for node_state in self.nodes.values()]
        self._clock_ms = cluster_clock_ms(sessions, self._stored_clock_ms)
        if self._stored_clock_ms is not None:
            readings_ms = [
                self._stored_clock_ms,
                *(state.wall_ms for state in self.nodes.values() if state.session.live),
            ]
            self._clock_range_ms = min(readings_ms), max(readings_ms)

    # Jobs, runs and buckets

    def job(self, job_id: str) -> Job | None:
        """Return a job, or None if it is unknown or deleted."""
        if job_id in self._jobs:
            return self._jobs[job_id]
        job: Job | None = self.transaction.load(self.rows(job_id).shelved_id, self.tables.jobs, decode_job)
        self._jobs[job_id] = job
        return job

    def expect_jobs(self, job_ids: Iterable[str], *tables: Table) -> None:
        """Prepare to read a batch of jobs, and their rows in `tables`, without waiting for one page after another.

        The jobs are still decoded one by one, so that a failure is attributed to the right one.
        """
        new_ids = [job_id for job_id in job_ids if job_id not in self._rows]
        found = rows_of_jobs(self.transaction, self.tables, new_ids)
        self._rows |= found
        for table in (self.tables.jobs, *tables):
            self.transaction.expect((rows.shelved_id for rows in found.values()), db=table)

    def put_job(self, job: Job) -> None:
        self.transaction.put(self.rows(job.job_id).shelved_id, encode(job), db=self.tables.jobs)
        self.freed.add(job.job_id)
        if job.version > 1:
            self.redefined.add(job.job_id)
        if self.groups.has_any:
            self.groups.note_job_change(job.job_id)
        if self.destinations.has_any:
            self.destinations.note_job_change(job.job_id)
        self._jobs[job.job_id] = job

    def add_job(self, job: Job) -> None:
        """Make a new job visible to `job`. The caller must store it before its command ends."""
        self._jobs[job.job_id] = job

    def insert_jobs(self, jobs: Sequence[Job], shelves: Sequence[bytes | None]) -> None:
        """Store the jobs of `add_job`, each on its shelf if it has one."""
        job_ids = [job.job_id for job in jobs]
        keys = list(map(key_on, shelves, job_ids, strict=True))
        self.transaction.insert_all(keys, encode_all(jobs), db=self.tables.jobs)
        shelved = [(job_id.encode(), shelf) for job_id, shelf in zip(job_ids, shelves, strict=True) if shelf]
        self.transaction.put_all(shelved, db=self.tables.shelves)
        for job_id in self._rows.keys() & job_ids:
            del self._rows[job_id]  # It was looked up before it had a shelf.

    def drop_job(self, job_id: str) -> None:
        self.transaction.delete(self.rows(job_id).shelved_id, db=self.tables.jobs)
        set_deleted(self.transaction, self.tables, job_id, is_deleted=True)
        if self.groups.has_any:
            self.groups.note_job_change(job_id)
        if self.destinations.has_any:
            self.destinations.note_job_change(job_id)
        self._jobs[job_id] = None

    def rows(self, job_id: str) -> JobRows:
        """Return the rows that list the runs of a live or deleted job."""
        rows = self._rows.get(job_id)
        if rows is None:
            rows = self._rows[job_id] = JobRows(self.transaction, self.tables, job_id)
        return rows

    @cached_property
    def has_run_marks(self) -> bool:
        """Whether any job has a mark (unfinished.py). Whoever stores one sets this."""
        return self.transaction.count(self.tables.run_marks) > 0

    def run(self, run_id: str) -> Run | None:
        run = self._runs.get(run_id) or self._last_read.get(run_id)
        if run is None and (value := self.transaction.get(run_id.encode(), db=self.tables.runs)) is not None:
            run = decode_run(value)
            self._last_read = {run_id: run}
        return run

    def listed_job(self, job_id: str) -> Job:
        """Return a job that is known to be live."""
        job = self.job(job_id)
        assert job is not None, "a listed job must exist"
        return job

    def listed_run(self, run_id: str) -> Run:
        """Return a run that an index refers to, and that must therefore exist."""
        run = self.run(run_id)
        assert run is not None, "a listed run must exist"
        return run

    def is_stopping(self, run_id: str) -> bool:
        """Return whether a run is marked to be stopped. Decodes it at most once per apply."""
        if run_id not in self._stopping:
            run = self.run(run_id)
            self._stopping[run_id] = run is not None and run.stop is not None
        return self._stopping[run_id]

    def put_run(self, run: Run) -> None:
        if self._stopping:
            self._stopping.pop(run.run_id, None)
        self._runs[run.run_id] = run

    def put_changed_run(self, run: Run) -> None:
        """Store a run that is new or has made a transition, and include it in this apply's RunsChanged event."""
        self.put_run(run)
        self._changed_runs[run.run_id] = None

    def has_written_run(self, run_id: str) -> bool:
        """Return whether this apply has a change to the run that is not stored yet."""
        return run_id in self._runs

    def drop_run(self, run: Run) -> None:
        """Delete a run, even if this apply created it."""
        self.transaction.delete(run.run_id.encode(), db=self.tables.runs)
        self._runs.pop(run.run_id, None)
        self._last_read = {}
        self._periods_with_drops.add(run.run_id[:PERIOD_DIGITS])
        unindex_state(self.transaction, self.tables, run)

    def bucket(self, bucket: int) -> BucketOwner:
        owner = self._buckets.get(bucket)
        if owner is None:
            stored = self.transaction.load(U16.pack(bucket), self.tables.buckets, decode_bucket)
            owner = self._buckets[bucket] = stored or NO_OWNER
        return owner

    def put_bucket(self, bucket: int, owner: BucketOwner) -> None:
        self.transaction.put(U16.pack(bucket), encode(owner), db=self.tables.buckets)
        self._buckets[bucket] = owner

    def owner(self, job_id: str) -> BucketOwner:
        """Return the owner and epoch of the job's bucket."""
        return self.bucket(bucket_of(job_id))

    def owner_of(self, job_id: str) -> str | None:
        """Return the node that fires the job's ticks."""
        bucket = bucket_of(job_id)
        return (self._buckets.get(bucket) or self.bucket(bucket)).node

    # Sessions

    @property
    def nodes(self) -> dict[str, NodeState]:
        """The latest session of each node that has a replica, in order of node id. It excludes stateless workers."""
        if self._nodes is None:
            cursor = self.transaction.cursor(db=self.tables.sessions)
            self._stored_sessions = {key.decode(): decode_session(value) for key, value in cursor}
            self._nodes = {node: NodeState(session) for node, session in self._stored_sessions.items()}
        return self._nodes

    def node(self, node: str) -> NodeState | None:
        """Return the latest session of any node, including a stateless worker."""
        return (self._nodes or self.nodes).get(node) or self.workers.get(node)

    def session(self, node: str) -> Session:
        """Return the latest session of a node that must have one, such as the holder of a claim."""
        node_state = self.node(node)
        assert node_state is not None, "the node must have a session"
        return node_state.session

    @property
    def topology(self) -> Topology:
        """The tags of all nodes and worker pools, for resolving `run_on` selectors."""
        if self._topology is None:
            tags = {node: node_state.session.tags for node, node_state in self.nodes.items()}
            self._topology = Topology(tags, self.workers.pools)
        return self._topology

    def holder_of(self, run: Run) -> NodeState | None:
        """Return the session that holds the run's claim, or None if a newer incarnation replaced it."""
        assert run.node is not None
        node_state = self.node(run.node)
        return node_state if node_state is not None and node_state.session.incarnation == run.session else None

    def add_session(self, session: Session) -> None:
        """Add a replica's session. It replaces a worker with the same id, so that no worker can keep a member out."""
        self._replace_worker(session.node, counted_as=session.node)
        self._nodes = dict(sorted((self.nodes | {session.node: NodeState(session)}).items()))
        self._topology = None
        self.invalidate_clock()

    def add_worker(self, session: WorkerSession, pool: WorkerPool) -> None:
        teams = self._replace_worker(session.node, counted_as=session.pool_id)
        self.remove_node(session.node)
        self.workers.add(msgspec.structs.replace(session, teams=teams), pool)

    def remove_node(self, node: str) -> None:
        """Delete a node's session, if it has one."""
        if self.nodes.pop(node, None) is not None:
            self.transaction.delete(node.encode(), db=self.tables.sessions)
            self.invalidate_clock()
        elif (worker := self.workers.get(node)) is not None:
            self.workers.remove(worker)
        self._topology = None

    def _replace_worker(self, node: str, *, counted_as: str) -> dict[str, ClaimCounts]:
        """Remove a worker, if any, and count its claims under another key of `TeamUse.claims`. Return them by team."""
        worker = self.workers.get(node)
        if worker is None:
            return {}
        session = worker.current()
        for team, counts in session.teams.items():
            self.usage[team].move_claims(counts, session.pool_id, counted_as)
        self.workers.remove(worker)
        return session.teams

    # Teams

    def team_record(self, team: str) -> Team | None:
        """Return the team's settings, or None if it uses the defaults."""
        if team not in self._teams:
            self._teams[team] = self.transaction.load(team.encode(), self.tables.teams, decode_team)
        return self._teams[team]

    def notify_of(self, job: Job) -> Notify | None:
        """Return the job's notification settings, or its team's if it has none."""
        if job.notify is not None:
            return job.notify
        team = self.team_record(job.team)
        return None if team is None else team.notify

    def invalidate_team(self, team: str) -> None:
        """Drop the team's cached settings after a change."""
        self._teams.pop(team, None)

    # Counters and events

    @cached_property
    def health_counts(self) -> HealthCounts:
        return HealthCounts(self.transaction, self.tables)

    def count(self, name: str, change: int = 1) -> None:
        """Add `change` to a field of `Counters`."""
        counts = self._counts.by_field
        counts[name] = counts.get(name, 0) + change

    def count_dead(self, team: str) -> None:
        """Increment the team's dead-run count. It is kept out of `Counters`, which nearly every apply rewrites."""
        key, table = team.encode(), self.tables.dead_counts
        self.transaction.put(key, U64.pack(self.transaction.number(key, table) + 1), db=table)

    def count_skip(self, reason: str, ticks: int) -> None:
        self.count("runs_skipped")
        skipped = self._counts.ticks_skipped
        skipped[reason] = skipped.get(reason, 0) + ticks

    def count_repair(self, defect: str) -> None:
        repairs = self._counts.repairs
        repairs[defect] = repairs.get(defect, 0) + 1

    def add_rollup_entry(self, entry: RollupEntry) -> None:
        """Queue an entry for a later rollup."""
        self._rollup_entries.append(entry)

    def emit(self, topic: str, event: AnyEvent) -> None:
        self.events.append(_new_tuple(Event, (topic, encode_event(event))))

    # Flushing

    def flush(self) -> None:
        """Write all buffered changes to the transaction."""
        put, tables = self.transaction.put, self.tables
        self._flush_runs()
        for node, node_state in (self._nodes or {}).items():
            session = node_state.current()
            if session is not self._stored_sessions.get(node):
                put(node.encode(), encode(session), db=tables.sessions)
        self.workers.flush()
        self.waiting.flush()
        if self._rollup_entries:
            push_entries(self.transaction, tables, self._rollup_entries)
        self.usage.flush()
        self.targets.flush()
        self.reachability.flush()
        self.health_counts.flush()
        if self.destinations.changed:
            self.destinations.flush(self.now_ms)
        if self.groups.changed:
            self.groups.flush(self.now_ms)
        if self.tasks.changed and (ready := self.tasks.flush()):
            self.emit(POLLS, TasksReady(tasks=ready))
        self._flush_counters()
        self._flush_clock()

    def _flush_runs(self) -> None:
        runs = self._runs
        drop_empty_periods(self.transaction, self.tables, self._periods_with_drops)
        if not runs:
            return
        run_ids = sorted(runs)
        rows = zip(map(str.encode, run_ids), self._map_runs(encode_run, run_ids), strict=True)
        index_runs(self.transaction, self.tables, runs.values())
        self.transaction.put_all(rows, db=self.tables.runs)
        if changed := list(filter(runs.__contains__, self._changed_runs)):
            self.emit(WATCHERS, RunsChanged(changes=tuple(self._map_runs(change_of, changed))))

    def _map_runs[T](self, function: Callable[[Run], T], run_ids: list[str]) -> list[T]:
        """Call a pure function for written runs. This is cheaper than `each`, which is used only to find a culprit."""
        try:
            results = list(map(function, map(self._runs.__getitem__, run_ids)))
        except Exception:
            return [function(self._runs[run_id]) for run_id in self.each(run_ids)]
        self.items += len(run_ids)
        return results

    def _flush_clock(self) -> None:
        clock_ms = self.clock_ms
        if clock_ms is not None and clock_ms != self._stored_clock_ms:
            self.transaction.put(CLOCK_KEY, U64.pack(clock_ms), db=self.tables.meta)
            if self._stored_clock_ms is not None and self.timekeeping is None:
                note_clock_step(self.transaction, self.tables, self._stored_clock_ms, clock_ms)

    def _flush_counters(self) -> None:
        counts = self._counts
        if not (counts.by_field or counts.repairs):
            return
        counters = read_counters(self.transaction, self.tables)
        sums: dict[str, Any] = {name: getattr(counters, name) + change for name, change in counts.by_field.items()}
        sums["ticks_skipped"] = _sum(counters.ticks_skipped, counts.ticks_skipped)
        sums["healed"] = _sum(counters.healed, counts.repairs)
        counters = msgspec.structs.replace(counters, **sums)
        self.transaction.put(COUNTERS_KEY, encode(counters), db=self.tables.meta)


def _sum(counts: dict[str, int], changes: dict[str, int]) -> dict[str, int]:
    if not changes:
        return counts
    return {name: counts.get(name, 0) + changes.get(name, 0) for name in sorted(counts.keys() | changes.keys())}


def read_clock_ms(transaction: Transaction, tables: Tables) -> int | None:
    """Return the cluster clock as of the last command, or None before the first session."""
    value = transaction.get(CLOCK_KEY, db=tables.meta)
    return None if value is None else int(U64.unpack(value)[0])


def read_timekeeping(transaction: Transaction, tables: Tables) -> Timekeeping | None:
    """Return the history of the cluster clock, or None until the leader keeps the time."""
    timekeeping: Timekeeping | None = transaction.load(TIMEKEEPING_KEY, tables.meta, _decode_timekeeping)
    return timekeeping


def read_gaps(transaction: Transaction, tables: Tables) -> Gaps:
    """Return the periods that the cluster clock skipped."""
    timekeeping = read_timekeeping(transaction, tables)
    return () if timekeeping is None else timekeeping.gaps


def may_advance_clock(proposer: Session, now_ms: int, clock_ms: int | None) -> bool:
    """Return whether a command with the timestamp `now_ms` advances the clock that the leader keeps."""
    return 0 < now_ms - (clock_ms or 0) <= CLOCK_SKEW_MAX_MS and proposer.live and proposer.off_at_ms is None


def read_scheduling(transaction: Transaction, tables: Tables) -> Scheduling:
    value = transaction.get(SCHEDULING_KEY, db=tables.meta)
    return NEVER_PAUSED if value is None else decode_scheduling(value)


def read_counters(transaction: Transaction, tables: Tables) -> Counters:
    value = transaction.get(COUNTERS_KEY, db=tables.meta)
    return Counters() if value is None else decode_counters(value)
