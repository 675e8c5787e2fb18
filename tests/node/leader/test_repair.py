"""The healer: a bounded slice of every table a step, all of it in the end; what it heals on a real state machine."""

from __future__ import annotations

import logging
from dataclasses import dataclass, field

import pytest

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
    RepairFinished,
)
from raftlog.base.errors import OutcomeUnknown
from raftlog.base.interface import Role
from statemachine.model.limits import REPAIR_AFTER_MS, REPAIR_ITEMS_MAX
from statemachine.model.records import BUCKETS, AttemptOutcome, Job, NoopTarget, RunState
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
from statemachine.queries.repair import RepairScan
from statemachine.store.keys import U64
from tests.node.leader.test_loop import loop_of, open_session, run_step
from tests.support.node.fixtures import LiveNode

PLACES: tuple[RepairTable, ...] = RepairTable.__args__
NOW_MS = 10**9


@dataclass
class Tables:
    """Implements RepairView over keys in memory."""

    keys: dict[str, list[bytes]] = field(default_factory=dict)
    ill: set[bytes] = field(default_factory=set)
    clock: int | None = NOW_MS
    looked_at: list[tuple[str, bytes]] = field(default_factory=list)

    def clock_ms(self) -> int | None:
        return self.clock

    def find_stuck(
        self, place: RepairTable, after_key: bytes | None, *, rows_max: int, keys_max: int, until_ms: int | None = None
    ) -> RepairScan:
        rows = [key for key in self.keys.get(place, []) if after_key is None or key > after_key]
        if until_ms is not None:
            rows = [key for key in rows if U64.unpack_from(key)[0] <= until_ms]
        found: list[bytes] = []
        for number, key in enumerate(rows):
            if number == rows_max or len(found) == keys_max:
                return RepairScan(found, rows[number - 1])
            self.looked_at.append((place, key))
            found += [key] if key in self.ill else []
        return RepairScan(found, None)


def key_of(number: int, at_ms: int = 0) -> bytes:
    return U64.pack(at_ms) + b"%06d" % number


def led(healer: Repairer, view: Tables, now_s: float = 0.0) -> float:
    """Let the healer lead until it looks; the time at which it will."""
    for second in range(0, round(START_DELAY_S), 30):
        assert healer.step(now_s + second, NOW_MS, view) is None
    return now_s + START_DELAY_S


def test_every_row_of_every_table_is_come_by_in_a_bounded_number_of_steps() -> None:
    view, healer = (
        Tables({place: [key_of(number, 2 * NOW_MS) for number in range(1050)] for place in PLACES}),
        Repairer(),
    )
    now_s = led(healer, view)
    assert view.looked_at == []
    for step in range(11):
        before = len(view.looked_at)
        assert healer.step(now_s + step * STEP_EVERY_S, NOW_MS, view) is None
        assert len(view.looked_at) - before <= (len(PLACES) - 1) * ROWS_MAX + RUNS_MAX
    assert set(view.looked_at) == {(place, key) for place, keys in view.keys.items() for key in keys}


def test_a_small_table_comes_round_again_and_again_beside_a_large_one() -> None:
    view, healer = Tables({"claims": [key_of(1)], "jobs": [key_of(number) for number in range(10_000)]}), Repairer()
    now_s = led(healer, view)
    for step in range(10):
        healer.step(now_s + step * STEP_EVERY_S, NOW_MS, view)
    assert view.looked_at.count(("claims", key_of(1))) == 10


def test_what_is_overdue_is_found_at_the_front_while_the_way_through_the_table_is_long() -> None:
    view, healer = Tables({"timers": [key_of(number, 2 * NOW_MS) for number in range(10_000)]}), Repairer()
    now_s = led(healer, view)
    assert healer.step(now_s, NOW_MS, view) is None
    late = key_of(0, NOW_MS - REPAIR_AFTER_MS)
    view.keys["timers"].insert(0, late)
    view.ill.add(late)
    heal = healer.step(now_s + STEP_EVERY_S, NOW_MS, view)
    assert heal == Repair(now_ms=NOW_MS, items=(RepairItem(table="timers", key=late),))


def test_a_suggestion_takes_so_many_and_the_next_waits_for_its_answer() -> None:
    view, healer = Tables({"parked": [key_of(number) for number in range(100)]}), Repairer()
    view.ill = set(view.keys["parked"])
    now_s = led(healer, view)
    first = healer.step(now_s, NOW_MS, view)
    assert first is not None and len(first.items) == REPAIR_ITEMS_MAX
    assert healer.step(now_s + 1, NOW_MS, view) is None
    second = healer.step(now_s + 2, NOW_MS, view, [RepairFinished()])
    assert second is not None and {item.key for item in (*first.items, *second.items)} == view.ill


def test_what_was_suggested_is_left_alone_for_a_while() -> None:
    view, healer = Tables({"claims": [key_of(1)]}, ill={key_of(1)}), Repairer()
    now_s = led(healer, view)
    assert healer.step(now_s, NOW_MS, view) is not None
    looks = [now_s + second for second in range(1, round(REPEAT_AFTER_S) + 1)]
    found = [at_s for at_s in looks if healer.step(at_s, NOW_MS, view, [RepairFinished()]) is not None]
    assert found == [now_s + REPEAT_AFTER_S]


def test_no_more_is_suggested_than_can_be_remembered() -> None:
    view, healer = Tables({"parked": [key_of(number) for number in range(6_000)]}), Repairer()
    view.ill = set(view.keys["parked"])
    now_s = led(healer, view)
    suggested = 0
    for second in range(200):
        heal = healer.step(now_s + second, NOW_MS, view, [RepairFinished()])
        suggested += 0 if heal is None else len(heal.items)
    assert suggested == PROPOSED_MAX


@pytest.mark.parametrize("is_deposed", [True, False], ids=["another led", "it stalled"])
def test_a_leader_that_was_away_gives_everybody_time_again(is_deposed: bool) -> None:
    view, healer = Tables({"claims": [key_of(1)]}, ill={key_of(1)}), Repairer()
    now_s = led(healer, view)
    if is_deposed:
        healer.step_down()
    again_s = led(healer, view, now_s + (0 if is_deposed else STALLED_S + 1))
    assert healer.step(again_s, NOW_MS, view) is not None


def test_before_the_cluster_has_a_clock_there_is_nothing_to_look_at() -> None:
    view, healer = Tables({"claims": [key_of(1)]}, ill={key_of(1)}, clock=None), Repairer()
    assert healer.step(led(healer, view), NOW_MS, view) is None


# --- on a real state machine, behind a log in memory


async def lead_for(loop: LeaderLoop, idle: LiveNode, seconds: float, *, draining: bool = False) -> None:
    """Let the node lead, and its session be renewed, for so long."""
    for _ in range(round(seconds / 5)):
        idle.clock.ahead_s += 5.0
        renew(idle, draining=draining)
        await run_step(loop)


def renew(idle: LiveNode, *, draining: bool = False) -> None:
    with idle.read_view() as snapshot:
        session = snapshot.session("n1")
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
    with idle.read_view() as snapshot:
        run = snapshot.run(run_id)
    assert run is not None
    return run.state


async def failed_run(idle: LiveNode) -> str:
    """A run that failed and is to be tried again in a second, in a bucket whose owner does nothing at all."""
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
    with idle.read_view() as snapshot:
        [(run_id, token)] = snapshot.claims_of("n1", 1)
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


async def test_a_retry_that_its_owner_drops_is_released_and_said_aloud(
    idle: LiveNode, caplog: pytest.LogCaptureFixture
) -> None:
    """The ablation: the owner's ticker does not run at all, only the leader's duties do."""
    run_id = await failed_run(idle)
    loop = loop_of(idle)
    await run_step(loop)
    await lead_for(loop, idle, START_DELAY_S - 10)
    assert state_of(idle, run_id) is RunState.RETRYING
    with caplog.at_level(logging.WARNING):
        await lead_for(loop, idle, 30)
    assert state_of(idle, run_id) is RunState.CLAIMED
    assert f"healed (timer): {run_id} in timers" in caplog.messages
    text = idle.service.metrics_text()[0].decode()
    assert 'horae_runs_healed_total{what="timer"} 1.0' in text and 'horae_runs_healed_total{what="claim"} 0.0' in text


async def test_a_deadline_that_its_owner_drops_ends_the_run(idle: LiveNode) -> None:
    """It must begin within half a minute, and its only node takes nothing, since it is leaving."""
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


async def test_a_suggestion_without_an_answer_is_made_again_later(idle: LiveNode) -> None:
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


async def test_a_node_that_does_not_lead_heals_nothing(idle: LiveNode) -> None:
    run_id = await failed_run(idle)
    idle.log.role = Role.FOLLOWER
    await lead_for(loop_of(idle), idle, START_DELAY_S + 60)
    assert state_of(idle, run_id) is RunState.RETRYING


async def test_a_cluster_at_work_gives_the_healer_nothing_to_do(idle: LiveNode) -> None:
    """The usual state after a long time: nothing is proposed."""
    now_ms = idle.clock.wall_ms()
    idle.log.apply([open_session("n1", now_ms=now_ms)])
    loop = loop_of(idle)
    await run_step(loop)
    idle.log.commands.clear()
    await lead_for(loop, idle, START_DELAY_S + 60)
    assert {type(one) for one in map(decode_command, idle.log.commands)} == {RenewSession}
