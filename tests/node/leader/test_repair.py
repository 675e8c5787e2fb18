"""The repair scan, on fake tables and on the real state machine."""

import logging
from dataclasses import dataclass, field

import pytest

from node.base.context import NodeContext
from node.base.right_of_way import RightOfWay
from node.leader.loop import LeaderLoop
from node.leader.repair import (
    PROPOSED_MAX,
    REPEAT_AFTER_S,
    ROWS_MAX,
    RUNS_MAX,
    STALLED_S,
    START_DELAY_S,
    STEP_EVERY_S,
    Repairer,
)
from raftlog.base.errors import OutcomeUnknown
from raftlog.base.interface import Role
from raftlog.base.load import Load
from statemachine.model.limits import REPAIR_AFTER_MS, REPAIR_ITEMS_MAX
from statemachine.model.records import BUCKETS, AttemptOutcome, Job, RunState
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import decode_command, encode_command
from statemachine.protocol.commands import (
    AssignBuckets,
    BucketMove,
    Finish,
    PutJob,
    RenewSession,
    Repair,
    RepairItem,
    RepairTable,
    RunNow,
)
from statemachine.repair.defects import RepairScan
from statemachine.store.keys import U64
from tests.support.node.fixtures import CONFIG, LiveNode
from tests.support.node.leader import loop_of, open_session, run_step

TABLES: tuple[RepairTable, ...] = RepairTable.__args__
NOW_MS = 10**9


@dataclass
class Tables:
    """A fake ReadView over keys in memory."""

    keys: dict[str, list[bytes]] = field(default_factory=dict)
    stuck: set[bytes] = field(default_factory=set)
    clock: int | None = NOW_MS
    scanned: list[tuple[str, bytes]] = field(default_factory=list)

    def clock_ms(self) -> int | None:
        return self.clock

    def find_stuck(
        self, table: RepairTable, after_key: bytes | None, *, rows_max: int, keys_max: int, until_ms: int | None = None
    ) -> RepairScan:
        rows = [key for key in self.keys.get(table, []) if after_key is None or key > after_key]
        if until_ms is not None:
            rows = [key for key in rows if U64.unpack_from(key)[0] <= until_ms]
        found: list[bytes] = []
        for number, key in enumerate(rows):
            if number == rows_max or len(found) == keys_max:
                return RepairScan(found, rows[number - 1])
            self.scanned.append((table, key))
            found += [key] if key in self.stuck else []
        return RepairScan(found, None)


def key_of(number: int, at_ms: int = 0) -> bytes:
    return U64.pack(at_ms) + b"%06d" % number


def pass_start_delay(repairer: Repairer, view: Tables, now_s: float = 0.0) -> float:
    """Step through the start delay, and return the time at which scanning starts."""
    for second in range(0, round(START_DELAY_S), 30):
        assert repairer.step(now_s + second, NOW_MS, view) is None
    return now_s + START_DELAY_S


def test_every_row_is_scanned_in_a_bounded_number_of_steps() -> None:
    view, repairer = (
        Tables({table: [key_of(number, 2 * NOW_MS) for number in range(1050)] for table in TABLES}),
        Repairer(),
    )
    now_s = pass_start_delay(repairer, view)
    assert view.scanned == []
    for step in range(11):
        before = len(view.scanned)
        assert repairer.step(now_s + step * STEP_EVERY_S, NOW_MS, view) is None
        assert len(view.scanned) - before <= (len(TABLES) - 1) * ROWS_MAX + RUNS_MAX
    assert set(view.scanned) == {(table, key) for table, keys in view.keys.items() for key in keys}


def test_large_table_does_not_delay_a_small_one() -> None:
    view, repairer = Tables({"claims": [key_of(1)], "jobs": [key_of(number) for number in range(10_000)]}), Repairer()
    now_s = pass_start_delay(repairer, view)
    for step in range(10):
        repairer.step(now_s + step * STEP_EVERY_S, NOW_MS, view)
    assert view.scanned.count(("claims", key_of(1))) == 10


def test_overdue_row_is_found_without_waiting_for_a_full_scan() -> None:
    view, repairer = Tables({"timers": [key_of(number, 2 * NOW_MS) for number in range(10_000)]}), Repairer()
    now_s = pass_start_delay(repairer, view)
    assert repairer.step(now_s, NOW_MS, view) is None
    late = key_of(0, NOW_MS - REPAIR_AFTER_MS)
    view.keys["timers"].insert(0, late)
    view.stuck.add(late)
    repair = repairer.step(now_s + STEP_EVERY_S, NOW_MS, view)
    assert repair == Repair(now_ms=NOW_MS, items=(RepairItem(table="timers", key=late),))


def test_repairs_are_batched_with_one_command_in_flight() -> None:
    view, repairer = Tables({"parked": [key_of(number) for number in range(100)]}), Repairer()
    view.stuck = set(view.keys["parked"])
    now_s = pass_start_delay(repairer, view)
    first = repairer.step(now_s, NOW_MS, view)
    assert first is not None and len(first.items) == REPAIR_ITEMS_MAX
    assert repairer.step(now_s + 1, NOW_MS, view) is None
    repairer.on_result()
    second = repairer.step(now_s + 2, NOW_MS, view)
    assert second is not None and {item.key for item in (*first.items, *second.items)} == view.stuck


def test_item_is_not_proposed_again_immediately() -> None:
    view, repairer = Tables({"claims": [key_of(1)]}, stuck={key_of(1)}), Repairer()
    now_s = pass_start_delay(repairer, view)
    assert repairer.step(now_s, NOW_MS, view) is not None
    times = [now_s + second for second in range(1, round(REPEAT_AFTER_S) + 1)]
    found = []
    for at_s in times:
        repairer.on_result()
        if repairer.step(at_s, NOW_MS, view) is not None:
            found.append(at_s)
    assert found == [now_s + REPEAT_AFTER_S]


def test_proposed_items_are_bounded() -> None:
    view, repairer = Tables({"parked": [key_of(number) for number in range(6_000)]}), Repairer()
    view.stuck = set(view.keys["parked"])
    now_s = pass_start_delay(repairer, view)
    proposed = 0
    for second in range(200):
        repairer.on_result()
        repair = repairer.step(now_s + second, NOW_MS, view)
        proposed += 0 if repair is None else len(repair.items)
    assert proposed == PROPOSED_MAX


@pytest.mark.parametrize("is_deposed", [True, False], ids=["deposed", "stalled"])
def test_start_delay_restarts_after_losing_leadership_or_stalling(is_deposed: bool) -> None:
    view, repairer = Tables({"claims": [key_of(1)]}, stuck={key_of(1)}), Repairer()
    now_s = pass_start_delay(repairer, view)
    if is_deposed:
        repairer.step_down()
    again_s = pass_start_delay(repairer, view, now_s + (0 if is_deposed else STALLED_S + 1))
    assert repairer.step(again_s, NOW_MS, view) is not None


def test_nothing_is_scanned_without_a_cluster_clock() -> None:
    view, repairer = Tables({"claims": [key_of(1)]}, stuck={key_of(1)}, clock=None), Repairer()
    assert repairer.step(pass_start_delay(repairer, view), NOW_MS, view) is None


# On the real state machine


async def lead_for(loop: LeaderLoop, idle: LiveNode, seconds: float, *, draining: bool = False) -> None:
    """Run the leader loop for `seconds`, renewing the session."""
    for _ in range(round(seconds / 5)):
        idle.clock.ahead_s += 5.0
        renew(idle, draining=draining)
        await run_step(loop)


def renew(idle: LiveNode, *, draining: bool = False) -> None:
    with idle.read_view() as view:
        session = view.session("n1")
    assert session is not None
    idle.log.apply(
        [
            encode_command(
                RenewSession(
                    now_ms=idle.clock.wall_ms(),
                    node="n1",
                    incarnation=1,
                    renewal=session.renewal + 1,
                    draining=draining,
                )
            )
        ]
    )


def state_of(idle: LiveNode, run_id: str) -> RunState:
    with idle.read_view() as view:
        run = view.run(run_id)
    assert run is not None
    return run.state


async def failed_run(idle: LiveNode) -> str:
    """Return a run that is due for a retry in one second. No ticker runs, so nothing releases it."""
    idle.clock.stop()
    now_ms = idle.clock.wall_ms()
    job = Job(job_id="A", name="a", team="t", target=NoopTarget(), created_ms=now_ms, updated_ms=now_ms)
    moves = tuple(BucketMove(bucket=bucket, expected_epoch=0, node="n1") for bucket in range(BUCKETS))
    idle.log.apply(
        [
            open_session("n1", slots=8, now_ms=now_ms),
            encode_command(AssignBuckets(now_ms=now_ms, moves=moves)),
            encode_command(PutJob(now_ms=now_ms, job=job)),
            encode_command(RunNow(now_ms=now_ms, job_id="A", nonce="x")),
        ]
    )
    with idle.read_view() as view:
        [(run_id, token)] = view.claims_of("n1", 1)
    idle.log.apply(
        [
            encode_command(
                Finish(
                    now_ms=now_ms,
                    run_id=run_id,
                    token=token,
                    outcome=AttemptOutcome.FAILED,
                    started_ms=now_ms,
                    finished_ms=now_ms,
                    retry_at_ms=now_ms + 1000,
                )
            )
        ]
    )
    assert state_of(idle, run_id) is RunState.RETRYING
    return run_id


async def test_unreleased_retry_is_repaired_logged_and_counted(
    idle: LiveNode, caplog: pytest.LogCaptureFixture
) -> None:
    run_id = await failed_run(idle)
    loop = loop_of(idle)
    await run_step(loop)
    await lead_for(loop, idle, START_DELAY_S - 10)
    assert state_of(idle, run_id) is RunState.RETRYING
    with caplog.at_level(logging.WARNING):
        await lead_for(loop, idle, 30)
    assert state_of(idle, run_id) is RunState.CLAIMED
    assert [(record.levelname, vars(record).get("run_id")) for record in caplog.records] == [("WARNING", run_id)]
    text = idle.service.cluster.metrics_text()[0].decode()
    assert 'horae_runs_healed_total{what="timer"} 1.0' in text and 'horae_runs_healed_total{what="claim"} 0.0' in text


@pytest.mark.parametrize(("lag_s", "held_s", "scans"), [(0.0, 0, 18), (9.0, 0, 3), (0.0, 18, 8)])
async def test_the_scan_rests_under_lag_and_in_a_burst_but_not_for_ever(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, lag_s: float, held_s: int, scans: int
) -> None:
    monkeypatch.setattr("node.leader.repair.START_DELAY_S", 0)
    scanned = []
    monkeypatch.setattr(Repairer, "_scan", lambda _, now_s, *rest: scanned.append(now_s))
    await failed_run(idle)
    way = RightOfWay(idle.clock.boottime, lambda: Load(commit_s=lag_s))
    loop = LeaderLoop(NodeContext(CONFIG, idle.log, idle.reader, idle.clock, way))
    for second in range(18):
        idle.clock.ahead_s += 1.001
        way.update(is_needed=second < held_s)
        renew(idle)
        await run_step(loop)
    assert len(scanned) == scans


@pytest.mark.slow
async def test_unenforced_deadline_is_repaired(idle: LiveNode) -> None:
    """The run has a 30 s start deadline, and the only node is draining."""
    idle.clock.stop()
    now_ms = idle.clock.wall_ms()
    job = Job(
        job_id="A",
        name="a",
        team="t",
        target=NoopTarget(),
        created_ms=now_ms,
        updated_ms=now_ms,
        start_deadline_s=30,
    )
    put, run_now = PutJob(now_ms=now_ms, job=job), RunNow(now_ms=now_ms, job_id="A", nonce="x")
    idle.log.apply([open_session("n1", slots=0, now_ms=now_ms)])
    renew(idle, draining=True)
    idle.log.apply([encode_command(put), encode_command(run_now)])
    run_id = f"{now_ms:012x}-A-mx"
    loop = loop_of(idle)
    await run_step(loop)
    await lead_for(loop, idle, REPAIR_AFTER_MS / 1000 + 30, draining=True)
    assert state_of(idle, run_id) is RunState.QUEUED
    await lead_for(loop, idle, 15, draining=True)
    assert state_of(idle, run_id) is RunState.SKIPPED


@pytest.mark.slow
async def test_repair_without_a_response_is_retried(idle: LiveNode) -> None:
    run_id = await failed_run(idle)
    loop = loop_of(idle)
    await run_step(loop)
    await lead_for(loop, idle, START_DELAY_S - 10)
    idle.clock.ahead_s += 11
    renew(idle)
    idle.log.cut = OutcomeUnknown("cut")
    await run_step(loop)
    idle.log.cut = None
    assert state_of(idle, run_id) is RunState.RETRYING
    await lead_for(loop, idle, REPEAT_AFTER_S + 10)
    assert state_of(idle, run_id) is not RunState.RETRYING


@pytest.mark.slow
async def test_follower_repairs_nothing(idle: LiveNode) -> None:
    run_id = await failed_run(idle)
    idle.log.role = Role.FOLLOWER
    await lead_for(loop_of(idle), idle, START_DELAY_S + 60)
    assert state_of(idle, run_id) is RunState.RETRYING


@pytest.mark.slow
async def test_healthy_cluster_needs_no_repair(idle: LiveNode) -> None:
    now_ms = idle.clock.wall_ms()
    idle.log.apply([open_session("n1", now_ms=now_ms)])
    loop = loop_of(idle)
    await run_step(loop)
    idle.log.commands.clear()
    await lead_for(loop, idle, START_DELAY_S + 60)
    assert {type(command) for command in map(decode_command, idle.log.commands)} == {RenewSession}
