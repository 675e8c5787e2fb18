"""Delivery guarantees and `max_runs` on whole nodes in virtual time, checked against the calls that the target saw."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from chaos.fuzz.cluster import MemoryNode
from executor.base.interface import Outcome, OutcomeKind
from node.runner.attempts import ISOLATE_AFTER_LOSSES
from node.session.lease import SetDraining
from raftlog.base.errors import OutcomeUnknown
from statemachine.model.job_spec import JobRequest
from statemachine.model.limits import LOSSES_MAX
from statemachine.model.records import Run
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import decode_command
from statemachine.protocol.commands import RenewSession, Start
from tests.support.marks import long_cases
from tests.support.node.memory_cluster import NAMES, MemoryCluster, Target, three_nodes


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path, size=size)) as started:
        started.run(3)
        yield started


def job_request(takes_ms: int = 10, **fields: Any) -> JobRequest:
    defaults = {"name": "job", "schedule": "@every 2s", "max_retries": 0, "timeout_s": 3600}
    return JobRequest(target=HttpTarget(url=f"http://target/{takes_ms}"), **(defaults | fields))


def create(cluster: MemoryCluster, takes_ms: int = 10, **fields: Any) -> str:
    created = cluster.call(lambda service: service.jobs.create(job_request(takes_ms, **fields)))
    assert created is not None
    return created.job_id


def runs(cluster: MemoryCluster, job_id: str) -> list[Run]:
    return cluster.read(lambda view: view.runs_of_job(job_id).items)[::-1]


@pytest.mark.slow
def test_max_runs_ignores_ticks_skipped_for_overlap(cluster: MemoryCluster) -> None:
    job_id = create(cluster, 7000, max_runs=3, overlap_policy="skip", after_completion="delete")
    cluster.run(40)
    assert [round(attempt.begun_s - cluster.attempts[0].begun_s, 1) for attempt in cluster.attempts] == [0, 8, 16]
    job = cluster.read(lambda view: view.job(job_id))
    assert job is not None and job.deleted_ms is not None


@three_nodes
@pytest.mark.slow
@pytest.mark.parametrize("policy", ["skip", *long_cases("allow")])
@pytest.mark.parametrize("event", ["pause", "reschedule", "crash"])
def test_max_runs_is_exact_when_reserved_ticks_do_not_execute(cluster: MemoryCluster, policy: str, event: str) -> None:
    fields: dict[str, Any] = {"max_runs": 3, "overlap_policy": policy, "start_deadline_s": 1}
    job_id = create(cluster, after_completion="delete", **fields)
    cluster.run(1.5)
    if event == "pause":
        assert cluster.call(lambda service: service.jobs.pause(job_id))
        cluster.run(10)
        assert cluster.call(lambda service: service.jobs.resume(job_id))
    elif event == "reschedule":
        assert cluster.call(lambda service: service.jobs.update(job_id, job_request(schedule="@every 3s", **fields)))
    else:
        cluster.crash(cluster.attempts[0].node, downtime_s=60)
    cluster.run(25)
    assert len(cluster.attempts) == 3


@three_nodes
@pytest.mark.slow
def test_a_run_that_kills_its_nodes_dies_alone(cluster: MemoryCluster) -> None:
    """Only one node takes work, so the innocent runs are redelivered to the culprit's node every time."""
    for name in NAMES[1:]:
        node = cluster.nodes[name].node
        assert node is not None
        node.runtime.runner.on_session_event(SetDraining(on=True))
    cluster.run(2)
    bystanders = [create(cluster, 20_000, name=f"innocent-{number}", max_runs=1) for number in range(3)]
    crashing = create(cluster, 20_000, name="culprit", max_runs=1)
    for _ in range(200):
        cluster.run(1)
        for attempt in cluster.attempts:
            if attempt.job_id == crashing and attempt.ended_s == float("inf"):
                cluster.crash(attempt.node, downtime_s=1)
    [run] = runs(cluster, crashing)
    assert (run.state, run.reason, len(run.attempts)) == ("dead", "lost", LOSSES_MAX)
    for job_id in bystanders:
        [run] = runs(cluster, job_id)
        assert (run.state, run.losses) == ("succeeded", ISOLATE_AFTER_LOSSES)


class FirstStart:
    """Patch that commits the first start intent, then delays or loses the response. Can also block renewals."""

    def __init__(
        self, monkeypatch: pytest.MonkeyPatch, *, delay_s: float, lose_reply: bool = False, renews: bool = True
    ) -> None:
        self.run_id: str | None = None
        blocked: set[str] = set()
        original, poll = MemoryNode.propose, MemoryNode.poll_leases

        async def poll_leases(node: MemoryNode, leases: list[Any], **options: Any) -> Any:
            return [False] * len(leases) if node.name in blocked else await poll(node, leases, **options)

        async def propose(node: MemoryNode, data: bytes, **options: Any) -> bytes:
            command = decode_command(data)
            if node.name in blocked and isinstance(command, RenewSession):
                raise OutcomeUnknown
            reply = await original(node, data, **options)
            if isinstance(command, Start) and command.intent and self.run_id is None:
                self.run_id = command.run_id
                blocked.update(() if renews else [node.name])
                delivered = asyncio.Event()
                asyncio.get_running_loop().call_later(delay_s, delivered.set)  # virtual time
                await delivered.wait()
                blocked.clear()
                if lose_reply:
                    raise OutcomeUnknown
            return reply

        monkeypatch.setattr(MemoryNode, "propose", propose)
        monkeypatch.setattr(MemoryNode, "poll_leases", poll_leases)


def test_an_indefinite_start_is_repeated_and_runs_once(cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    first = FirstStart(monkeypatch, delay_s=3, lose_reply=True)
    create(cluster, delivery="at_most_once", max_runs=1)
    cluster.run(3)
    assert first.run_id is not None and not cluster.attempts
    cluster.run(5)
    assert [attempt.token for attempt in cluster.attempts] == [1]


def test_a_start_granted_after_the_lease_lapsed_is_redelivered(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    FirstStart(monkeypatch, delay_s=8, renews=False)
    create(cluster, delivery="at_most_once", max_runs=1)
    cluster.run(20)
    [call] = cluster.attempts
    assert call.token > 1


@pytest.mark.slow
@pytest.mark.parametrize("state", ["queued", "cancelled"])
def test_a_pause_or_cancel_overtakes_a_committed_start(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    first = FirstStart(monkeypatch, delay_s=4)
    job_id = create(cluster, delivery="at_most_once", max_runs=1)
    cluster.run(2)
    run_id = first.run_id
    assert run_id is not None
    reply = cluster.call(lambda api: api.jobs.pause(job_id) if state == "queued" else api.runs.cancel(run_id))
    assert reply is not None and reply.effective
    cluster.run(6)
    assert run_id not in {attempt.run_id for attempt in cluster.attempts}
    assert runs(cluster, job_id)[0].state == state


@three_nodes
@pytest.mark.slow
def test_a_loss_does_not_grow_the_backoff(cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    original = Target.run

    async def fail(*arguments: Any) -> Outcome:
        await original(*arguments)
        return Outcome(kind=OutcomeKind.FAILED)

    monkeypatch.setattr(Target, "run", fail)
    create(cluster, 3000, max_runs=1, max_retries=2, backoff_base_s=2, backoff_jitter=0)
    cluster.run(2)
    cluster.crash(cluster.attempts[0].node, downtime_s=1)
    cluster.run(30)
    assert [round(after.begun_s - before.ended_s) for before, after in pairwise(cluster.attempts[1:])] == [2, 4]


@pytest.mark.parametrize(
    ("fields", "outcomes"),
    [
        ({}, ["lost", "succeeded"]),
        ({"max_retries": 3, "backoff_base_s": 60}, ["lost", "succeeded"]),
        ({"delivery": "at_most_once"}, ["succeeded"]),
    ],
)
def test_a_stale_connection_uses_no_retry(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, fields: dict[str, Any], outcomes: list[str]
) -> None:
    async def every_pooled_connection_is_stale(_: Target, assignment: Any, output: Any) -> Outcome:
        return Outcome(kind=OutcomeKind.LOST if assignment.may_redeliver else OutcomeKind.SUCCEEDED)

    monkeypatch.setattr(Target, "run", every_pooled_connection_is_stale)
    job_id = create(cluster, **fields)
    cluster.run(3)
    run = runs(cluster, job_id)[0]
    assert (run.state, run.retries, [attempt.outcome for attempt in run.attempts]) == ("succeeded", 0, outcomes)
    assert all(str(attempt.detail).startswith("stale_connection: ") for attempt in run.attempts[:-1])


@pytest.mark.parametrize(
    "fields", [{}, {"max_retries": 0}, {"overlap_policy": "skip"}, {"max_concurrent": 1}, {"delivery": "at_most_once"}]
)
def test_only_a_run_with_a_retry_and_no_lock_risks_an_old_connection(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, fields: dict[str, Any]
) -> None:
    async def every_old_connection_is_dead(_: Target, assignment: Any, output: Any) -> Outcome:
        return Outcome(kind=OutcomeKind.TIMED_OUT if assignment.tolerates_loss else OutcomeKind.SUCCEEDED)

    monkeypatch.setattr(Target, "run", every_old_connection_is_dead)
    job_id = create(cluster, **{"max_retries": 1, "backoff_base_s": 1, **fields})
    cluster.run(6)
    run = runs(cluster, job_id)[0]
    assert (run.state, run.retries) == ("succeeded", 0 if fields else 1)
