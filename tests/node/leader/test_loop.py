"""The leader loop, on the real state machine."""

import logging
from collections import Counter

import pytest

from node.base.context import NodeContext
from node.base.right_of_way import RightOfWay
from node.leader.coordinator import ACTION_RETRY_S
from node.leader.loop import LeaderLoop
from raftlog.base.errors import OutcomeUnknown
from raftlog.base.interface import Role
from statemachine.model import cluster_version
from statemachine.model.records import Job
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import decode_command, encode_command
from statemachine.protocol.commands import REAP_SLICE_MAX, DeleteJob, ExpireSession, PutJob, RenewSession, RunNow
from tests.support.node.fixtures import CONFIG, LiveNode
from tests.support.node.leader import loop_of, open_session, run_step
from tests.support.statemachine import driver


async def test_leader_assigns_every_bucket(idle: LiveNode) -> None:
    idle.log.apply([open_session("n1"), open_session("n2")])
    await run_step(loop_of(idle))
    with idle.read_view() as view:
        assert Counter(owner.node for owner in view.buckets()) == {"n1": 512, "n2": 512}


@pytest.mark.parametrize(("own", "worker", "expected"), [(2, 2, 2), (2, 1, 1), (2, 0, 0), (0, 2, 0)])
async def test_leader_raises_the_cluster_version_as_far_as_all_nodes_support(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, own: int, worker: int, expected: int
) -> None:
    """The parameters are relative to the cluster's version."""
    current = cluster_version.VERSION_MAX
    monkeypatch.setattr(cluster_version, "VERSION_MAX", current + own)
    members = [open_session(member, version_max=current + 2) for member in idle.log.status.members]
    idle.log.apply([*members, open_session("w1", version_max=current + worker)])
    await run_step(loop_of(idle))
    with idle.read_view() as view:
        assert view.cluster_version() == current + expected


async def test_follower_proposes_nothing(idle: LiveNode) -> None:
    idle.log.role = Role.FOLLOWER
    idle.log.apply([open_session("n1")])
    index = idle.log.index
    await run_step(loop_of(idle))
    assert idle.log.index == index


@pytest.mark.slow
async def test_all_claims_of_an_ended_session_are_requeued_in_one_step(idle: LiveNode) -> None:
    job = Job(job_id="A", name="a", team="t", target=NoopTarget(), created_ms=1, updated_ms=1)
    count = 2 * REAP_SLICE_MAX + 1
    runs = [encode_command(RunNow(now_ms=1000, job_id="A", nonce=str(number))) for number in range(count)]
    idle.log.apply([open_session("n2"), encode_command(PutJob(now_ms=1000, job=job)), *runs])
    idle.log.apply([open_session("n2", incarnation=2, slots=0)])
    with idle.read_view() as view:
        assert view.ended_sessions() == [("n2", 1)]
    await run_step(loop_of(idle))
    with idle.read_view() as view:
        assert view.ended_sessions() == []
        assert view.queue_depth()[5] == count


async def test_expiry_that_makes_progress_is_not_proposed_beside_itself(idle, monkeypatch):
    for module in ("leases", "sessions"):
        monkeypatch.setattr(f"statemachine.cluster.{module}.REAP_SLICE_MAX", 1)
    runs = [RunNow(now_ms=1000, job_id="A", nonce=nonce) for nonce in "vwxyz"]
    job = driver.put_job("A", now_ms=1000, first_due_ms=None)
    idle.log.apply([open_session("n2"), *map(encode_command, (job, *runs))])
    idle.log.apply([open_session("n2", incarnation=2, slots=0)])
    loop, propose = loop_of(idle), idle.log.propose
    expiries = []

    async def propose_slowly(command, **options):
        decoded = decode_command(command)
        if isinstance(decoded, ExpireSession) and decoded.incarnation == 1:
            expiries.append(command)
            if len(expiries) == 2:
                for _ in range(2 * round(ACTION_RETRY_S / 0.25)):
                    idle.clock.ahead_s += 0.25
                    loop.step()
        return await propose(command, **options)

    monkeypatch.setattr(idle.log, "propose", propose_slowly)
    await run_step(loop)
    assert len(expiries) > 2 and len(set(expiries)) == 1


async def test_leader_drives_every_walk_to_its_end(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.store.unfinished.HISTORY_READS_MAX", 1)
    monkeypatch.setattr("node.leader.loop.WALKED_JOBS_MAX", 2)
    jobs = [driver.put_job(job_id, now_ms=1000, first_due_ms=None) for job_id in "ABC"]
    runs = [RunNow(now_ms=1000, job_id=job_id, nonce=nonce) for job_id in "ABC" for nonce in "xyz"]
    deletes = [DeleteJob(now_ms=1000, job_id=job_id) for job_id in "ABC"]
    idle.log.apply([encode_command(command) for command in (*jobs, *runs, *deletes)])
    loop = loop_of(idle)
    idle.log.cut = OutcomeUnknown("cut")
    await run_step(loop)
    idle.log.cut = None
    with idle.read_view() as view:
        assert list(view.walked_jobs()) == ["A", "B", "C"]
    await run_step(loop)
    with idle.read_view() as view:
        assert not list(view.walked_jobs()) and not any(view.queue_depth())


async def test_action_without_a_response_is_retried(idle: LiveNode) -> None:
    idle.log.apply([open_session("n1")])
    loop = loop_of(idle)
    idle.log.cut = OutcomeUnknown("cut")
    await run_step(loop)
    idle.log.cut = None
    await run_step(loop)
    with idle.read_view() as view:
        assert {owner.node for owner in view.buckets()} == {"n1"}


async def test_actions_are_logged_with_the_affected_nodes(idle: LiveNode, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="node.leader.loop")
    idle.clock.stop()
    idle.log.apply([open_session("n7", now_ms=idle.clock.wall_ms())])
    loop = loop_of(idle)
    for _ in range(14):
        await run_step(loop)
        idle.clock.ahead_s += 0.5
    assert [message.split()[0] for message in caplog.messages] == ["reassigned", "marked", "expired"]
    assert all("n7" in message for message in caplog.messages)


async def test_suspect_node_gets_no_runs_until_it_renews(idle: LiveNode) -> None:
    """Dispatch stops long before the session expires, because new claims would be lost with the node."""

    def renew(node: str, renewal: int) -> None:
        command = RenewSession(now_ms=idle.clock.wall_ms(), node=node, incarnation=1, renewal=renewal)
        idle.log.apply([encode_command(command)])

    def suspects() -> set[str]:
        with idle.read_view() as view:
            return {session.node for session in view.sessions() if session.suspect}

    def holders(nonce: str) -> dict[str, int]:
        runs = [
            encode_command(RunNow(now_ms=idle.clock.wall_ms(), job_id="A", nonce=f"{nonce}{number}"))
            for number in range(8)
        ]
        idle.log.apply(runs)
        with idle.read_view() as view:
            return {node: len(list(view.claims_of(node, 1))) for node in ("n1", "n2")}

    idle.clock.stop()
    job = Job(job_id="A", name="a", team="t", target=NoopTarget(), created_ms=1, updated_ms=1)
    idle.log.apply(
        [
            *(open_session(node, slots=11, now_ms=idle.clock.wall_ms()) for node in ("n1", "n2")),
            encode_command(PutJob(now_ms=idle.clock.wall_ms(), job=job)),
        ]
    )
    loop = loop_of(idle)
    for renewal in range(1, 4):
        renew("n1", renewal)
        await run_step(loop)
        idle.clock.ahead_s += 0.8
    await run_step(loop)
    assert suspects() == {"n2"}
    assert holders("x") == {"n1": 8, "n2": 0}
    renew("n2", 1)
    await run_step(loop)
    assert suspects() == set()
    assert holders("y") == {"n1": 8, "n2": 8}


async def test_leader_retires_only_members_that_were_removed(idle: LiveNode) -> None:
    member = idle.log.status.members[-1]
    for node in (member, "removed"):
        expire = ExpireSession(now_ms=idle.clock.wall_ms(), node=node, incarnation=1, renewal=0)
        idle.log.apply([encode_command(driver.open_session(node, 1, slots=1, ahead=1)), encode_command(expire)])
    await run_step(loop_of(idle))
    with idle.read_view() as view:
        assert [session.node for session in view.sessions() if not session.slots] == ["removed"]


async def test_leader_proposes_nothing_at_a_guessed_time(idle: LiveNode) -> None:
    """After an outage the guess lies inside it, and the ticks before the guess would not count as missed."""
    idle.log.apply([open_session("n1")])
    index = idle.log.index
    is_guessed = True
    loop = LeaderLoop(
        NodeContext(CONFIG, idle.log, idle.reader, idle.clock, RightOfWay(idle.clock.monotonic)),
        is_time_guessed=lambda: is_guessed,
    )
    await run_step(loop)
    assert idle.log.index == index
    is_guessed = False
    await run_step(loop)
    assert idle.log.index > index
