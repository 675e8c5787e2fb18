"""The retention scan and its loop."""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import pytest

from node.base.context import NodeContext
from node.base.right_of_way import RightOfWay
from node.leader.retention import JOB_COST, STEP_COST_MAX, RetentionLoop, RetentionScan
from raftlog.base.errors import NoQuorum
from raftlog.base.interface import Role
from statemachine.history.retention import ExpiredRecords, RetentionRule
from statemachine.model.records import Job, Team
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import DeleteJob, PauseJob, PruneItem, RenewSession
from tests.support.node.fixtures import CONFIG, LiveNode
from tests.support.node.leader import create_dead_runs
from tests.support.statemachine.driver import put_job

DAY_MS = 24 * 3_600_000
NOW_MS = 1000 * DAY_MS


def job(job_id: str, **fields: object) -> Job:
    usual = {"name": job_id, "team": "t", "target": NoopTarget(), "created_ms": 0, "updated_ms": 0}
    return Job(job_id=job_id, **(usual | fields))  # type: ignore[arg-type]


@dataclass
class FakeView:
    """A fake ReadView. `runs` counts each job's expired runs, and `queries` records the queries."""

    live: list[Job]
    deleted: list[Job] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    runs: dict[str, int] = field(default_factory=dict)
    teams: dict[str, Team] = field(default_factory=dict)
    queries: list[tuple[str, RetentionRule]] = field(default_factory=list)
    now_ms: int | None = NOW_MS

    def clock_gaps(self) -> tuple[()]:
        return ()

    def clock_ms(self) -> int | None:
        return self.now_ms

    def team(self, team: str) -> Team | None:
        return self.teams.get(team)

    def jobs_to_check(self, after_id: str, *, only_deleted: bool) -> Iterator[tuple[str, Job | None]]:
        jobs = dict.fromkeys(self.skipped) | {job.job_id: job for job in (*self.live, *self.deleted)}
        return ((job_id, jobs[job_id]) for job_id in sorted(jobs) if job_id > after_id)

    def find_expired(self, job: Job, keep: RetentionRule, now_ms: int, runs_max: int) -> ExpiredRecords:
        self.queries.append((job.job_id, keep))
        count = min(self.runs.get(job.job_id, 0), runs_max)
        if not count:
            return ExpiredRecords(None, 0)
        self.runs[job.job_id] -= count
        return ExpiredRecords(PruneItem(job_id=job.job_id, version=1, run_ids=("r",) * count), count)


def steps_of(scan: RetentionScan, view: FakeView) -> list[dict[str, int]]:
    """Return the number of runs per job that each step prunes."""
    steps = []
    while not scan.is_finished:
        steps.append({item.job_id: len(item.run_ids) for item in scan.step(view)})
    return steps


def test_history_of_deleted_jobs_is_not_kept_while_the_disk_is_low() -> None:
    view = FakeView([job("J")], deleted=[job("D", deleted_ms=NOW_MS)])
    steps_of(RetentionScan(keep_days=1, disk_low=True), view)
    assert {job_id: rule.after_ms for job_id, rule in view.queries} == {"J": NOW_MS - DAY_MS, "D": NOW_MS}


def test_scan_visits_every_live_and_deleted_job_once() -> None:
    view = FakeView([job(f"J{number:03d}") for number in range(130)], deleted=[job("D1"), job("D2")])
    steps_of(RetentionScan(keep_days=90), view)
    assert [job_id for job_id, _ in view.queries] == ["D1", "D2", *(f"J{number:03d}" for number in range(130))]


def test_long_history_is_pruned_in_several_commands() -> None:
    view = FakeView([job("A"), job("B")], runs={"A": 1200, "B": 5})
    steps = steps_of(RetentionScan(keep_days=90), view)
    assert [step for step in steps if step] == [{"A": 512}, {"A": 512}, {"A": 176, "B": 5}]


def test_step_is_bounded_even_if_nothing_has_expired() -> None:
    view = FakeView([job(f"J{number:03d}") for number in range(130)])
    RetentionScan(keep_days=90).step(view)
    assert len(view.queries) == STEP_COST_MAX // JOB_COST


def test_step_is_bounded_even_if_no_job_needs_a_check() -> None:
    view = FakeView([job("Z")], runs={"Z": 1}, skipped=[f"J{number:04d}" for number in range(STEP_COST_MAX)])
    assert steps_of(RetentionScan(keep_days=90), view) == [{}, {"Z": 1}]


def test_retention_falls_back_from_job_to_team_to_cluster() -> None:
    jobs = [job("A"), job("B", team="u"), job("C", team="u", keep_days=2.5, keep_runs=7), job("D", keep_runs=9)]
    view = FakeView(jobs, teams={"u": Team(team="u", keep_days=30, keep_runs=100), "t": Team(team="t")})
    steps_of(RetentionScan(keep_days=90), view)
    assert [keep for _, keep in view.queries] == [
        RetentionRule(after_ms=NOW_MS - 90 * DAY_MS, runs=None),
        RetentionRule(after_ms=NOW_MS - 30 * DAY_MS, runs=100),
        RetentionRule(after_ms=NOW_MS - 5 * DAY_MS // 2, runs=7),
        RetentionRule(after_ms=NOW_MS - 90 * DAY_MS, runs=9),
    ]


def test_nothing_is_pruned_without_a_cluster_clock() -> None:
    view = FakeView([job("A")], runs={"A": 1}, now_ms=None)
    assert RetentionScan(keep_days=90).step(view) == []
    assert view.queries == []


def loop_of(idle: LiveNode) -> RetentionLoop:
    config = replace(CONFIG, runs_keep_days=0.0001)
    return RetentionLoop(NodeContext(config, idle.log, idle.reader, idle.clock, RightOfWay(idle.clock.monotonic)))


async def scan_all(loop: RetentionLoop) -> None:
    while await loop.step():
        pass


def delete_and_wait(idle: LiveNode, job_id: str) -> None:
    """Delete a job and advance the cluster clock by two minutes."""
    idle.log.apply([encode_command(DeleteJob(now_ms=idle.clock.wall_ms(), job_id=job_id))])
    idle.clock.ahead_s += 120.0
    for renewal in (8, 9):
        renew = RenewSession(now_ms=idle.clock.wall_ms(), node="n1", incarnation=1, renewal=renewal)
        idle.log.apply([encode_command(renew)])


async def test_deleted_job_loses_its_history_and_then_its_definition(idle: LiveNode) -> None:
    """History must not bloat the state (dkron#1566)."""
    loop = loop_of(idle)
    create_dead_runs(idle, "A")
    delete_and_wait(idle, "A")
    await scan_all(loop)
    with idle.read_view() as view:
        assert view.runs_of_job("A").items == []
        assert view.job("A") is not None
    await scan_all(loop)
    with idle.read_view() as view:
        assert view.job("A") is None
        assert view.counters().runs_pruned == 1


@pytest.mark.slow
async def test_low_disk_frees_deleted_jobs_before_the_scan_reaches_them(idle: LiveNode) -> None:
    loop = loop_of(idle)
    create_dead_runs(idle, "Z")
    delete_and_wait(idle, "Z")
    now_ms = idle.clock.wall_ms()
    for job_id in (f"J{number}" for number in range(300)):
        commands = put_job(job_id, now_ms=now_ms), PauseJob(now_ms=now_ms, job_id=job_id)
        idle.log.apply(list(map(encode_command, commands)))
    assert await loop.step()
    idle.log.disk_low = True
    assert await loop.step()
    with idle.read_view() as view:
        assert view.runs_of_job("Z").items == []


async def test_follower_prunes_nothing(idle: LiveNode) -> None:
    loop = loop_of(idle)
    create_dead_runs(idle, "A")
    delete_and_wait(idle, "A")
    idle.log.role = Role.FOLLOWER
    assert await loop.step() is False
    with idle.read_view() as view:
        assert len(view.runs_of_job("A").items) == 1


async def test_failed_prune_is_retried_by_the_next_scan(idle: LiveNode) -> None:
    loop = loop_of(idle)
    create_dead_runs(idle, "A")
    delete_and_wait(idle, "A")
    idle.log.cut = NoQuorum()
    await scan_all(loop)
    idle.log.cut = None
    await scan_all(loop)
    with idle.read_view() as view:
        assert view.runs_of_job("A").items == []
