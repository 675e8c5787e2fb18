"""Invariants of the state machine's tables, which must hold after every apply."""

from collections import Counter
from contextlib import AbstractContextManager
from functools import cache
from itertools import pairwise
from typing import Protocol

from statemachine.dead.causes import dead_run_of
from statemachine.dead.index import GroupKey
from statemachine.history.rollup import with_rollup_entry
from statemachine.model.health import HEALTHS, LOST_TICK_DETAILS, WRONG_NEXT_TICK
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import (
    DISCONNECTED,
    FINAL_STATES,
    Incident,
    JobStats,
    Run,
    RunKind,
    RunState,
    Session,
    WaitsFor,
)
from statemachine.model.targets import TARGET_TYPES, TaskTarget
from statemachine.model.timing import timing_digest
from statemachine.model.workers import WorkerSession
from statemachine.protocol.codec import (
    decode_backfill,
    decode_job,
    decode_run,
    decode_stats,
    decode_timer,
    decoder_of,
)
from statemachine.queries.read_view import ReadView
from statemachine.runs.groups import queue_rows
from statemachine.store.destinations import decode_destination, destination_rows, waited_key
from statemachine.store.due_keys import stripe_of
from statemachine.store.keys import (
    LANE_SLOW,
    U64,
    alert_key,
    bucket_of,
    dead_key,
    group_key,
    health_prefix,
    is_tick,
    kind_of_lane,
    label_prefix,
    node_run_id,
    overlap_scope,
    parent_id_of,
    parked_key,
    parse_run_id,
    split_due_key,
    split_fan_out_key,
    split_session_key,
    split_waiting_key,
    team_prefix,
    waiting_key,
)
from statemachine.store.rollup_queue import entries_in
from statemachine.store.run_filters import INDEXED_STATES, PERIOD_DIGITS
from statemachine.store.sessions import free_keys, pool_key
from statemachine.store.shelves import without_shelf
from statemachine.store.tasks import (
    application_key,
    decode_application,
    decode_task,
    is_task_run,
    task_key,
    task_key_of,
    task_lane,
    task_queue_key,
)
from statemachine.store.walks import Walk


class Driver(Protocol):
    """Access to the state: the fuzzer's cluster, or the driver of the state machine's tests."""

    def table(self, name: str) -> dict[bytes, bytes]: ...

    def read_view(self) -> AbstractContextManager[ReadView]: ...


def is_held(run: Run) -> bool:
    """Return True if a session holds the run: it is claimed or running, and not awaiting asynchronous completion."""
    assert run.lease is None or (run.state is RunState.RUNNING and run.session is None)
    return run.state in (RunState.CLAIMED, RunState.RUNNING) and run.lease is None and run.fan_out is None


def check(driver: Driver) -> None:
    """Check all invariants. Raises AssertionError."""
    runs = {key.decode(): decode_run(value) for key, value in driver.table("runs").items()}
    check_run_indexes(driver, runs)
    check_run_filters(driver, runs)
    check_counters(driver, runs)
    check_workers(driver, runs)
    check_due_index(driver)
    check_secondary_indexes(driver, runs)
    check_job_stats(driver, runs)
    check_health_and_labels(driver)
    check_deleted_names(driver)
    check_unfinished_runs(driver, runs)
    check_parked_runs(driver, runs)
    check_node_runs(driver, runs)
    check_deadlines(driver, runs)
    check_groups(driver, runs)
    check_destinations(driver, runs)
    check_tasks(driver, runs)


def check_tasks(driver: Driver, runs: dict[str, Run]) -> None:
    """Check the rows and counts of tasks and applications against a recount, and that no node holds a task's run."""
    jobs = {job.job_id: job for job in map(decode_job, driver.table("jobs").values())}
    targets = {job_id: job.target for job_id, job in jobs.items() if isinstance(job.target, TaskTarget)}
    of_tasks = list(filter(is_task_run, runs.values()))
    assert not any(map(is_held, of_tasks))
    other_queues = (WaitsFor.GROUP, WaitsFor.DESTINATION)
    queued = [
        run
        for run in of_tasks
        if run.state is RunState.QUEUED and not (run.parked or run.waits_for in other_queues or run.fan_out)
    ]
    assert set(driver.table("task_queue")) == set(map(task_queue_key, queued))
    for run in queued:
        if run.job_id in jobs and jobs[run.job_id].version == run.job_version:
            assert run.lane == task_lane(run.priority, targets[run.job_id])
    applications = {key: decode_application(value) for key, value in driver.table("applications").items()}
    expected = {
        "jobs": Counter(
            task_key(application_key(jobs[id_].team, one.application), one.task) for id_, one in targets.items()
        ),
        "queued": Counter(map(task_key_of, queued)),
        "running": Counter(task_key_of(run) for run in of_tasks if run.lease is not None),
        "is_declared": Counter(task_key(key, name) for key, one in applications.items() for name in one.tasks),
    }
    tasks = {key: decode_task(value) for key, value in driver.table("tasks").items()}
    assert set(tasks) == {key for counts in expected.values() for key in counts}
    for name, counts in expected.items():
        assert counts == Counter({key: getattr(task, name) for key, task in tasks.items()}), name
    workers = Counter(key[: key.rindex(0) + 1] for key in driver.table("task_workers"))
    assert workers == Counter({key: one.workers for key, one in applications.items()})


def check_destinations(driver: Driver, runs: dict[str, Run]) -> None:
    """Check the destinations' counts, rows and timers against a recount, and that a waiting run holds nothing."""
    known = {key: decode_destination(value) for key, value in driver.table("destinations").items()}
    counts = Counter(waited_key(run) for run in runs.values() if run.destination_wait)
    assert counts == Counter({key: one.waiting for key, one in known.items()})
    waiting = [run for run in runs.values() if run.waits_for is WaitsFor.DESTINATION]
    assert all(run.state is RunState.QUEUED and not (run.turn or run.parked) for run in waiting)
    assert {row for run in waiting for row in destination_rows(run)} == {
        (name, *row) for name in ("destination_queue", "destination_queue_by_job") for row in driver.table(name).items()
    }
    owners = [team_prefix(run.team) for run in waiting]
    owners += [group_key(run.team, wait.group) for run in waiting if (wait := run.destination_wait) and wait.group]
    assert driver.table("destination_queue_counts") == {key: U64.pack(count) for key, count in Counter(owners).items()}
    timers = {key for key in driver.table("destination_timers") if U64.unpack_from(key)[0]}
    assert timers == {U64.pack(one.wake_ms) + key for key, one in known.items()}
    teams = {key[:-1].decode(): U64.unpack(value)[0] for key, value in driver.table("destination_counts").items()}
    assert teams == Counter(one.team for one in known.values())


def check_groups(driver: Driver, runs: dict[str, Run]) -> None:
    """Check the groups' counts and rows against a recount, and that each group that can start a run has a timer."""
    with driver.read_view() as view:
        groups = {group_key(group.team, group.name): group for group in view.groups()}
    members = [(group_key(run.team, run.turn.group), run) for run in runs.values() if run.turn is not None]
    assert {run.state for _, run in members} <= {RunState.QUEUED, RunState.CLAIMED, RunState.RUNNING}
    waiting = Counter(key for key, run in members if run.waits_for is WaitsFor.GROUP)
    running = Counter(key for key, run in members if run.state is not RunState.QUEUED)
    assert waiting == Counter({key: group.waiting for key, group in groups.items()})
    assert running == Counter({key: group.running for key, group in groups.items()})
    rows = {row for _, run in members if run.waits_for is WaitsFor.GROUP for row in queue_rows(run)}
    assert rows == {
        (name, *row) for name in ("group_queue", "group_queue_by_job") for row in driver.table(name).items()
    }
    timers = {U64.pack(group.wake_ms or 0) + key for key, group in groups.items() if group.is_open and group.waiting}
    assert timers == {key for key in driver.table("group_timers") if U64.unpack_from(key)[0]}
    jobs = map(decode_job, driver.table("jobs").values())
    uses = [(group_key(job.team, job.group), job.job_id.encode()) for job in jobs if job.group is not None]
    assert set(driver.table("group_jobs")) == {key + job_id for key, job_id in uses}
    assert {key for key, _ in uses} <= groups.keys()


def sessions_of(driver: Driver) -> list[Session]:
    with driver.read_view() as view:
        return [*view.sessions(), *view.workers()]


def check_workers(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that the free slots, the pools and the claims by team match the records of the stateless workers."""
    with driver.read_view() as view:
        workers, pools = list(view.workers()), view.worker_pools()
    assert not set(driver.table("sessions")) & set(driver.table("workers"))
    assert set(driver.table("free_workers")) == {key for worker in workers for key in free_keys(worker)}
    assert set(driver.table("pool_workers")) == set(map(pool_key, workers))
    assert {key.decode() for key in driver.table("worker_pools")} == {worker.pool_id for worker in workers}
    for key, pool in zip(driver.table("worker_pools"), pools, strict=True):
        parts = [worker.totals() for worker in workers if worker.pool_id == key.decode()]
        assert pool.totals == tuple(map(sum, zip(*parts, strict=True)))
    nodes = {worker.node for worker in workers}
    held = Counter((run.node, run.team) for run in runs.values() if is_held(run) and run.node in nodes)
    assert held == {(one.node, team): sum(due + ahead) for one in workers for team, (due, ahead) in one.teams.items()}


def check_run_indexes(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that each unfinished run is in the one index for its state, and that finished runs are in no index."""
    runs = {run_id: run for run_id, run in runs.items() if run.fan_out is None}  # see check_node_runs
    waiting = {split_waiting_key(key)[3] for key in driver.table("waiting")}
    timers = {split_due_key(key)[2]: value for key, value in driver.table("timers").items()}
    claims = {key.split(b"\0", 1)[1][8:].decode(): value for key, value in driver.table("claims").items()}
    assert len(timers) == len(driver.table("timers")) and len(claims) == len(driver.table("claims"))
    queued = {
        run_id
        for run_id, run in runs.items()
        if run.state is RunState.QUEUED and run.waits_for is not WaitsFor.DESTINATION
    }
    parked = {run_id for run_id in queued if runs[run_id].parked}
    assert waiting == {
        run_id
        for run_id in queued - parked
        if not (runs[run_id].waits_for is WaitsFor.GROUP or is_task_run(runs[run_id]))
    }
    assert set(driver.table("parked")) == {
        parked_key(overlap_scope(runs[run_id]), runs[run_id].release_ms, run_id) for run_id in parked
    }
    assert set(claims) == {run_id for run_id, run in runs.items() if is_held(run)}
    timed = {RunState.SCHEDULED: "release", RunState.RETRYING: "retry", RunState.RUNNING: "lease"}
    assert set(timers) == {run_id for run_id, run in runs.items() if run.state in timed and not is_held(run)}
    for run_id, value in claims.items():
        assert U64.unpack(value)[0] == runs[run_id].token
    stopping = {run_id for run_id, run in runs.items() if run.stop is not None and run.ending is None}
    assert stopping <= set(claims), "a run with a stop request must be claimed"
    stops = {key for key in driver.table("claims") if key.split(b"\0", 1)[1][8:].decode() in stopping}
    assert driver.table("stops") == {key: driver.table("claims")[key] for key in stops}
    for key, value in driver.table("timers").items():
        at_ms, bucket, run_id = split_due_key(key)
        run, entry = runs[run_id], decode_timer(value)
        assert (entry.token, entry.kind) == (run.token, timed[run.state])
        lease_ms = None if run.lease is None else run.lease.until_ms
        assert at_ms == {"release": run.release_ms, "retry": run.retry_at_ms, "lease": lease_ms}[entry.kind]
        assert bucket == bucket_of(run.job_id)
    for key in driver.table("waiting"):
        run = runs[split_waiting_key(key)[3]]
        assert key == waiting_key(run.lane, run.team, run.queue_ms, run.run_id)
        assert run.lane[0] == 9 - run.priority
    jobs = {job.job_id: job for job in map(decode_job, driver.table("jobs").values())}
    for key in driver.table("waiting"):
        run = runs[split_waiting_key(key)[3]]
        job = jobs.get(run.job_id)
        if job is not None and job.version == run.job_version:
            assert (kind_of_lane(run.lane), run.run_on) == (job.target.__struct_config__.tag, job.run_on)


def check_run_filters(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that the indexes by state and node have every run that they must have, and nothing of deleted runs."""
    rows = {tuple(key.decode().split("\0")) for key in driver.table("runs_by_state")}
    assert rows <= {(run.state, run_id) for run_id, run in runs.items()}
    assert {key.decode() for key in driver.table("run_nodes")} <= {run_id[:PERIOD_DIGITS] for run_id in runs}
    with driver.read_view() as view:
        index = view.run_index()
        periods_of = cache(lambda node: dict(index.periods_of_node(node, "~")))
        for run in runs.values():
            assert run.state not in INDEXED_STATES or (run.state, run.run_id) in rows
            for node in {run.node, *(attempt.node for attempt in run.attempts)} - {None}:
                assert periods_of(node)[run.run_id[:PERIOD_DIGITS]]


def check_counters(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that session and queue counters match a recount and stay within capacity."""
    claims = Counter((run.node, run.session, run.ahead) for run in runs.values() if is_held(run))
    leased = Counter((run.node, run.session, run.ahead) for run in runs.values() if run.attempt_lease is not None)
    for session in sessions_of(driver):
        due, ahead = (session.node, session.incarnation, False), (session.node, session.incarnation, True)
        # A session adopts started attempts even if it has less capacity than the previous one.
        assert session.held_due == claims[due] <= session.slots + leased[due]
        assert session.held_ahead == claims[ahead] <= session.ahead + leased[ahead]
    with driver.read_view() as view:
        depth, counters = view.queue_depth(), view.counters()
    queued = [
        run for run in runs.values() if run.state is RunState.QUEUED and run.waits_for is not WaitsFor.DESTINATION
    ]
    waiting = Counter(
        run.priority
        for run in queued
        if not (run.parked or run.fan_out or run.waits_for is WaitsFor.GROUP or is_task_run(run))
    )
    assert depth == [waiting[priority] for priority in range(10)]
    states = Counter(run.state for run in runs.values() if not run.repeats_node_runs)
    assert counters.runs_dead == sum(counters.dead_by_team.values())
    ended = {state: getattr(counters, f"runs_{state.value}") for state in FINAL_STATES}
    assert all(count >= states[state] for state, count in ended.items())
    assert sum(ended.values()) >= sum(states[state] for state in FINAL_STATES) + counters.runs_pruned
    assert counters.jobs == len(driver.table("jobs"))
    check_usage(driver, runs)


def check_usage(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that team usage and per-target-type session usage match a recount of jobs, claims and detached runs."""
    jobs = Counter(decode_job(value).team for value in driver.table("jobs").values())
    claimed = [runs[key.split(b"\0", 1)[1][8:].decode()] for key in driver.table("claims")]
    held = Counter(run.team for run in [*claimed, *(run for run in runs.values() if run.lease is not None)])
    ahead = Counter(run.team for run in claimed if run.ahead)
    kinds = Counter((run.node, run.session, run.ahead, kind_of_lane(run.lane)) for run in claimed)
    leased = Counter((run.node, run.session, run.ahead, kind_of_lane(run.lane)) for run in claimed if run.attempt_lease)
    for session in sessions_of(driver):
        for kind, most in session.kind_slots.items():
            mine = session.node, session.incarnation
            assert session.kinds_due.get(kind, 0) == kinds[*mine, False, kind] <= most + leased[*mine, False, kind]
            assert session.kinds_ahead.get(kind, 0) == kinds[*mine, True, kind] <= most + leased[*mine, True, kind]
    with driver.read_view() as view:
        uses = {key.decode(): view.team_use(key.decode()) for key in driver.table("team_use")}
    counted = {name: (use.jobs, use.held, use.held_ahead) for name, use in uses.items()}
    assert counted == {team: (jobs[team], held[team], ahead[team]) for team in {*jobs, *held}}
    slow = Counter(run.team for run in claimed if run.lane[1] & LANE_SLOW)
    assert slow == Counter({name: use.held_slow for name, use in uses.items()})
    by_node = {
        (name, node, is_ahead, kind): count
        for name, use in uses.items()
        for node in use.claims
        for is_ahead in (False, True)
        for kind, count in zip(TARGET_TYPES, use.claims[node][is_ahead], strict=False)
    }
    pools: dict[str | None, str] = {
        one.node: one.pool_id for one in sessions_of(driver) if isinstance(one, WorkerSession)
    }
    holders = ((run.team, pools.get(run.node, run.node), run.ahead, kind_of_lane(run.lane)) for run in claimed)
    assert Counter(by_node) == Counter(holders)


def check_due_index(driver: Driver) -> None:
    """Check that the due index has at most one entry per job, at the job's next tick and with its timing."""
    places = [split_due_key(key) for key in driver.table("due")]
    ticks = {job_id: due_ms for due_ms, _, job_id in places}
    assert len(ticks) == len(places)
    assert all(stripe == stripe_of(job_id) for _, stripe, job_id in places)
    with driver.read_view() as view:
        jobs = view.jobs(limit=10_000)
        assert {job.job_id: view.next_run_ms(job.job_id) for job in jobs} == {
            job.job_id: ticks.get(job.job_id) for job in jobs
        }
        assert set(ticks) <= {job.job_id for job in jobs}
        timings = {job.job_id: timing_digest(job) for job in jobs}
        assert all(tick.timing in (b"", timings[tick.job_id]) for tick in view.due_until(TIME_MS_MAX))


def check_dead_list(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that the groups, their order and the totals add up, and that they count exactly the listed runs."""
    with driver.read_view() as view:
        dead, has_archive = view.dead_list, view.history_status().runs_archived > 0
        groups = list(dead.groups(None, None, None))
        slices = {group.key: list(dead.slices(group.key)) for group in groups}
        for team in {None, *(group.team for group in groups)}:
            own = [group for group in groups if team in (None, group.team)]
            assert list(dead.groups(team, None, None)) == own and dead.count(team) == sum(group.runs for group in own)
        listed = [dead_run_of(run) for run in runs.values() if dead.is_listed(run)]
        stored = Counter((GroupKey.of(run), dead.slice_of(run)) for run in listed)
    assert all(run.death is None for run in runs.values() if run.state is not RunState.DEAD)
    assert len(driver.table("dead_group_order")) == 2 * len(groups) == 2 * len(driver.table("dead_groups"))
    assert len(driver.table("dead_slices")) == sum(map(len, slices.values()))
    for group in groups:
        assert group.runs == sum(item.count for item in slices[group.key])
        assert all(earlier.last < later.first for earlier, later in pairwise(slices[group.key]))
        for item in slices[group.key]:
            assert item.count >= stored[group.key, item] and (has_archive or item.count == stored[group.key, item])


def check_secondary_indexes(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that every index row has a record and every record has its index rows."""
    with driver.read_view() as view:
        rows = {run_id: view.job_rows(key.job_id).key_of(key) for run_id in runs if (key := parse_run_id(run_id))}
    assert set(rows) == set(runs)
    stubs = set(driver.table("job_runs")) ^ set(rows.values())
    with driver.read_view() as view:
        assert len(stubs) <= view.history_status().runs_archived
    assert all(b"\0s" in key for key in stubs) and stubs.isdisjoint(rows.values())
    active = {key.split(b"\0", 1)[1].decode() for key in driver.table("active_by_job")}
    assert active == {run_id for run_id, run in runs.items() if run.exclusive and run.state not in FINAL_STATES}
    dead = {dead_key(run.team, run_id) for run_id, run in runs.items() if run.state is RunState.DEAD}
    assert set(driver.table("dead_runs")) == dead
    check_dead_list(driver, runs)
    jobs = [decode_job(value) for value in driver.table("jobs").values()]
    assert set(driver.table("team_jobs")) == {f"{job.team}\0{job.job_id}".encode() for job in jobs}
    open_runs = [
        run_id for run_id, run in runs.items() if run.kind is RunKind.BACKFILL and run.state not in FINAL_STATES
    ]
    outstanding = {f"{run_id.partition('-b')[2]}\0{run_id}".encode() for run_id in open_runs}
    assert set(driver.table("backfill_runs")) == outstanding
    backfills = [decode_backfill(value) for value in driver.table("backfills").values()]
    assert set(driver.table("active_backfills")) == {
        one.backfill_id.encode() for one in backfills if one.state == "running"
    }
    assert set(driver.table("job_backfills")) == {f"{one.job_id}\0{one.backfill_id}".encode() for one in backfills}
    named = {f"{name}\0{job.job_id}".encode() for job in jobs for name in job.exclude_calendars}
    assert set(driver.table("calendar_jobs")) == named
    assert {key.split(b"\0")[0] for key in named} <= set(driver.table("calendars"))
    for table in ("names", "team_names"):
        assert sorted(driver.table(table).values()) == sorted(job.job_id.encode() for job in jobs)
    paused = {job.job_id.encode() for job in jobs if job.paused_ms is not None}
    assert set(driver.table("paused_jobs")) == paused
    ends = {job.paused_until_ms.to_bytes(8) + job.job_id.encode() for job in jobs if job.paused_until_ms is not None}
    assert set(driver.table("pause_ends")) == ends
    assert len(driver.table("source_jobs")) == sum(len(job.source.filters()) for job in jobs if job.source)
    live = {(session.node, session.incarnation) for session in sessions_of(driver) if session.live}
    holding = {(run.node, run.session) for run in runs.values() if is_held(run) and run.session != DISCONNECTED}
    assert all(is_held(run) for run in runs.values() if run.attempt_lease is not None)
    assert all(run.attempt_lease is not None for run in runs.values() if is_held(run) and run.session == DISCONNECTED)
    ended = {split_session_key(key) for key in driver.table("ended_sessions")}
    assert holding - live <= ended and not ended & live


def check_job_stats(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that each job's statistics, plus pending rollup entries, match a recount of its runs."""
    stats = {without_shelf(key).decode(): decode_stats(value) for key, value in driver.table("job_stats").items()}
    with driver.read_view() as view:
        assert set(driver.table("job_stats")) == {view.job_rows(job_id).shelved_id for job_id in stats}
    for ending in (entry for row in driver.table("ended").items() for entry in entries_in(*row)):
        key = parse_run_id(ending.run_id)
        assert key is not None
        stats[key.job_id] = with_rollup_entry(stats.get(key.job_id, JobStats()), ending)
    with driver.read_view() as view:
        pruned = view.counters().runs_pruned + view.history_status().runs_archived
    for job_id, found in stats.items():
        states = Counter(run.state for run in runs.values() if run.job_id == job_id and run.kind is not RunKind.NODE)
        missing = {state: getattr(found, state.value) - states[state] for state in FINAL_STATES}
        assert all(count >= 0 for count in missing.values()) and (pruned or not any(missing.values()))
    assert {run.job_id for run in runs.values() if run.state in FINAL_STATES} <= set(stats)


def check_deleted_names(driver: Driver) -> None:
    """Check that each deleted job with a history is found by its name, except the finished calls of tasks."""
    with driver.read_view() as view:
        jobs = filter(None, map(view.job, {decode_job(row).job_id for row in driver.table("job_archive").values()}))
        deleted = [job for job in jobs if job.deleted_ms is not None]
    expected = [job.job_id.encode() for job in deleted if not (job.is_completed and job.target_type == "task")]
    assert sorted(driver.table("deleted_names").values()) == sorted(expected)


def check_health_and_labels(driver: Driver) -> None:
    """Check the indexes and counts by health and label against a recount, and that a late job can recover."""
    jobs = {without_shelf(key): decode_job(value) for key, value in driver.table("jobs").items()}
    with driver.read_view() as view:
        assert set(driver.table("jobs")) == {view.job_rows(job.job_id).shelved_id for job in jobs.values()}
        assert list(view.job_index().by_id(None)) == sorted(job.job_id for job in jobs.values())
    assert {*driver.table("late_jobs"), *driver.table("last_failures")} <= set(jobs)
    timers = driver.table("alert_timers")
    for key, value in driver.table("incidents").items():
        check_ms = decoder_of(Incident)(value).check_ms
        assert check_ms is None or alert_key(check_ms, key.decode()) in timers, "a delayed alert must have its timer"
        assert key in jobs or alert_key(check_ms or 0, key.decode()) in timers, "an incident must end with its job"
    indexed = [(key, job, team) for key, job in jobs.items() for team in (None, job.team)]
    labels = {label_prefix(team, *label) + key for key, job, team in indexed for label in job.labels.items()}
    assert set(driver.table("label_jobs")) == labels
    pending = {entry.run_id for row in driver.table("ended").items() for entry in entries_in(*row)}
    with driver.read_view() as view:
        rows = [(team, view.job_health(job), key) for key, job, team in indexed]
        counts = Counter((team, health) for team, health, _ in rows)
        for team in {team for team, _ in counts}:
            assert view.job_index().health_counts(team) == {health: counts[team, health] for health in HEALTHS}
        unfinished = {job.job_id for job in jobs.values() if not view.is_finished(job)}
        assert unfinished <= set(view.job_index().maybe_unfinished()), "a list would miss a job"
        for key in driver.table("late_jobs"):
            cause = view.last_error(key.decode(), "late", JobStats())
            assert cause is not None
            # The leader, and not a run, clears WRONG_NEXT_TICK.
            if cause.reason not in (*LOST_TICK_DETAILS, WRONG_NEXT_TICK) and cause.run_id not in pending:
                run = view.run(cause.run_id)
                assert run is not None and run.state not in FINAL_STATES, "the end of this run must clear the mark"
    listed = {health_prefix(team, health) + key for team, health, key in rows if health not in ("new", "healthy")}
    assert set(driver.table("health_jobs")) == listed
    assert set(driver.table("health_counts")) == {team_prefix(team or "") for team, health in counts if health != "new"}


def walks_of(driver: Driver) -> dict[str, Walk]:
    return {key.decode(): decoder_of(Walk)(value) for key, value in driver.table("walks").items()}


def check_unfinished_runs(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that the index has exactly the unfinished runs up to each job's mark, and that groups count their walks."""
    marks = {key.decode(): value.decode() for key, value in driver.table("run_marks").items()}
    unfinished = (run for run in runs.values() if run.state not in FINAL_STATES)
    indexed = {f"{run.job_id}\0{run.run_id}".encode() for run in unfinished if run.run_id <= marks.get(run.job_id, "")}
    assert set(driver.table("unfinished_runs")) == indexed
    with driver.read_view() as view:
        assert all(view.job(job_id) is not None for job_id in marks), "a mark must be deleted with its job's history"
        joining = Counter({(group.team, group.name): group.joining for group in view.groups()})
    assert joining == Counter((walk.team, walk.group) for walk in walks_of(driver).values() if walk.group is not None)


def check_parked_runs(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that each parked run's job has an active run whose end will promote it (dkron#349), or is paused."""
    parked = {overlap_scope(run) for run in runs.values() if run.parked and run.waits_for is not WaitsFor.RESUME}
    active = {overlap_scope(run) for run in runs.values() if run.exclusive and run.state not in FINAL_STATES}
    counted = {job_id for job_id, walk in walks_of(driver).items() if walk.counts_active}
    assert {scope.partition("@")[0] for scope in parked - active} <= counted, "only a walk parks a run for no other"
    held = [run for run in runs.values() if run.waits_for is WaitsFor.RESUME]
    assert all(run.parked and is_tick(run) and not run.retries for run in held), "a pause holds only waiting ticks"
    assert all(run.reason is None for run in runs.values() if run.parked), "a reason is for a run that has ended"


def check_node_runs(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that node runs stay on their node, and that parents and teams count them correctly."""
    node_runs = [run for run in runs.values() if run.kind is RunKind.NODE]
    for run in node_runs:
        assert run.run_id == node_run_id(parent_id_of(run.run_id), str(run.node))
        assert all(attempt.node == run.node for attempt in run.attempts)
    unfinished = [run for run in node_runs if run.state not in FINAL_STATES]
    by_team = {key.decode(): U64.unpack_from(value)[0] for key, value in driver.table("node_run_use").items()}
    assert +Counter(by_team) == Counter(run.team for run in unfinished)
    by_parent = Counter(parent_id_of(run.run_id) for run in unfinished)
    pending = set()
    for run_id, run in runs.items():
        if run.fan_out is not None:
            assert run.fan_out.unfinished == by_parent[run_id] and not run.exclusive
            assert run.state not in FINAL_STATES or not by_parent[run_id] or run.reason == "quarantined"
            if run.state not in FINAL_STATES and (run.fan_out.step or not by_parent[run_id]):
                pending.add(run_id)
    assert sorted(map(split_fan_out_key, driver.table("fan_outs"))) == sorted(pending)


def check_deadlines(driver: Driver, runs: dict[str, Run]) -> None:
    """Check that the deadline index holds exactly the current deadlines of unfinished runs."""
    expected = set()
    for run_id, run in runs.items():
        begun = run.state not in (RunState.SCHEDULED, RunState.QUEUED) or run.has_started
        at_ms = run.end_by_ms if begun or run.start_by_ms is None else run.start_by_ms
        if run.waits_for is WaitsFor.DESTINATION:
            at_ms = min(filter(None, (run.end_by_ms, 0 if run.retries else run.start_by_ms)), default=None)
        if at_ms is not None and run.state not in FINAL_STATES and run.ending is None:
            expected.add((at_ms, bucket_of(run.job_id), run_id))
    assert {split_due_key(key) for key in driver.table("deadlines")} == expected
