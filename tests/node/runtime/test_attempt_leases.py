"""Long attempts through restarts, quorum loss and drains, on whole nodes in virtual time with default settings."""

import asyncio
import random
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from chaos.fuzz import cluster as in_memory
from chaos.sim.environment.supervisor import ScriptedCommands, Supervisor
from chaos.sim.environment.targets import RecordingTarget
from executor.base.interface import Assignment, Executor, Outcome, OutputSink
from node.base.config import NodeConfig
from node.interface.errors import Conflict
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import Run
from statemachine.model.targets import CommandTarget, HttpTarget, KubernetesTarget
from statemachine.protocol import commands as c
from statemachine.protocol.codec import encode_command
from tests.support.marks import long_cases
from tests.support.node.memory_cluster import NAMES, MemoryCluster, Target

pytestmark = pytest.mark.slow

HOLDER = "n3"
POD = {"restartPolicy": "Never", "containers": [{"name": "main"}]}
KUBERNETES = KubernetesTarget(namespace="shop", job_template={"spec": {"template": {"spec": POD}}})


class NeverFails(random.Random):
    def random(self) -> float:
        return 1.0


class IgnoresSigterm(ScriptedCommands):
    """Commands that exit only on SIGKILL: after their grace period, or on a second cancellation."""

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        running = asyncio.create_task(super().run(assignment, output))
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(assignment.kill_grace_s)
            running.cancel()
            return await running


class EndlessJobs:
    """A RemoteExecutor whose attempts never end."""

    def __init__(self) -> None:
        self.assignments: list[Assignment] = []

    def new_handle(self, target: Mapping[str, Any], job_name: str) -> str:
        return f"{target['namespace']}/{job_name}"

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self.assignments.append(assignment)
        return await asyncio.Future[Outcome]()

    def release(self, run_id: str, handle: str) -> None:
        pass

    async def close(self) -> None:
        pass


class Cluster(MemoryCluster):
    """A cluster whose nodes also run commands and Kubernetes Jobs."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.commands = RecordingTarget(self.loop.time, lambda *_: None)
        self.supervisors = {
            name: Supervisor(name, self.loop, lambda: 1000.0 + self.now_s, self.commands, NeverFails())
            for name in NAMES
        }
        self.jobs = EndlessJobs()
        self.executors = self._executors
        self.command_executor = ScriptedCommands

    def _executors(self, node: str) -> dict[str, Executor]:
        commands = self.command_executor(self.supervisors[node])
        return {"http": Target(node, self), "command": commands, "kubernetes": self.jobs}

    def begin(self, kind: str, takes_s: float, *, after_s: float = 2.0, **fields: Any) -> Run:
        """Start a run, let it run for `after_s`, and return it."""
        target = (
            CommandTarget(argv=("sleep", str(takes_s)))
            if kind == "command"
            else HttpTarget(url=f"http://target/{round(takes_s * 1000)}")
        )
        fields = {"name": "long", "run_on": {"host": HOLDER}, "max_retries": 0, "target": target} | fields
        job = JobRequest(schedule="@every 1d", timeout_s=7200, **fields)
        created = self.call(lambda service: service.jobs.create(job))
        assert created is not None
        run = self.call(lambda service: service.jobs.run_now(created.job_id))
        assert run is not None
        self.run(after_s)
        return self.latest(run)

    def latest(self, run: Run) -> Run:
        found = self.read(lambda view: view.run(run.run_id))
        assert found is not None
        return found

    def outcomes(self, run: Run) -> list[str]:
        """Return each attempt's outcome, or the cause of its loss."""
        attempts = self.latest(run).attempts
        return [str(one.detail).partition(":")[0] if one.outcome == "lost" else "result" for one in attempts]

    def lose_quorum(self, seconds: float) -> None:
        for name in NAMES:
            if name != HOLDER:
                self.crash(name, seconds)

    def drain(self, name: str, **options: Any) -> None:
        node = self.nodes[name].node
        assert node is not None and self.wait_for(node.service.cluster.drain(**options))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with closing(Cluster(tmp_path)) as started:
        started.run(3)
        yield started


@pytest.mark.parametrize("after_s", [0.02, 2.0])
@pytest.mark.parametrize("event", ["stop", "crash", "quorum"])
def test_command_starts_once(cluster: Cluster, event: str, after_s: float) -> None:
    run = cluster.begin("command", 40, after_s=after_s, delivery="at_most_once")
    cluster.lose_quorum(20) if event == "quorum" else getattr(cluster, event)(HOLDER, 20)
    cluster.run(42)
    assert (cluster.latest(run).state, cluster.latest(run).token, len(cluster.commands.calls)) == ("succeeded", 1, 1)
    assert not cluster.supervisors[HOLDER].attempts, "the result is dropped once it is committed"


def test_command_that_ends_while_its_node_is_down_keeps_its_finish_time(cluster: Cluster) -> None:
    run = cluster.begin("command", 5)
    cluster.crash(HOLDER, 30)
    cluster.run(33)
    [attempt] = cluster.latest(run).attempts
    assert attempt.finished_ms is not None and attempt.started_ms is not None
    assert attempt.finished_ms - attempt.started_ms == pytest.approx(5000, abs=200)


@pytest.mark.parametrize(("takes_s", "after_s"), [(30, 2.0), (10, 2.0), (0.5, 0.1)])
def test_http_call_survives_a_quorum_loss(cluster: Cluster, takes_s: float, after_s: float) -> None:
    run = cluster.begin("http", takes_s, after_s=after_s)
    cluster.lose_quorum(20)
    cluster.run(32)
    assert (cluster.outcomes(run), len(cluster.attempts)) == (["result"], 1)


@pytest.mark.parametrize(("takes_s", "outcome"), [(15, "result"), (30, "node_shutdown")])
def test_http_call_gets_the_shutdown_timeout(cluster: Cluster, takes_s: float, outcome: str) -> None:
    run = cluster.begin("http", takes_s)
    cluster.stop(HOLDER, 100)
    cluster.run(23)
    assert (cluster.outcomes(run), cluster.latest(run).losses, cluster.nodes[HOLDER].is_up) == ([outcome], 0, False)


def test_command_of_a_dead_node_is_redelivered_only_after_its_lease(cluster: Cluster) -> None:
    run = cluster.begin("command", 3600, run_on={}, lease_s=20)
    assert run.node is not None
    cluster.crash(run.node, 1000)
    crashed_s = cluster.now_s
    cluster.run(25)
    [killed], [_, again] = cluster.commands.ends, cluster.commands.calls
    assert crashed_s + 18 < killed.at_s < again.at_s
    assert cluster.outcomes(run) == ["lease_expired"]


@pytest.mark.parametrize("kind", ["command", "http"])
def test_attempt_is_lost_when_a_quorum_loss_outlasts_its_lease(cluster: Cluster, kind: str) -> None:
    run = cluster.begin(kind, 3600, lease_s=10)
    cluster.lose_quorum(15)
    cluster.run(10)
    assert cluster.commands.ends or cluster.attempts[0].ended_s < cluster.now_s
    cluster.run(9)
    assert (cluster.outcomes(run), cluster.latest(run).state) == (["lease_expired"], "running")


@pytest.mark.parametrize("kind", ["command", "http"])
def test_rebooted_node_gives_up_its_attempts_at_once(cluster: Cluster, kind: str) -> None:
    run = cluster.begin(kind, 3600)
    cluster.crash(HOLDER, 1)
    cluster.supervisors[HOLDER].reboot()
    cluster.run(3)
    assert (cluster.outcomes(run), cluster.latest(run).token) == (["session_replaced"], 2)


def test_replacement_machine_waits_for_the_lease(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    run = cluster.begin("command", 3600, lease_s=20)
    cluster.crash(HOLDER, 1)
    monkeypatch.setattr(in_memory, "NodeConfig", lambda **fields: NodeConfig(host="another", **fields))
    cluster.supervisors[HOLDER] = cluster.supervisors["n1"]
    cluster.run(25)
    [killed], [_, again] = cluster.commands.ends, cluster.commands.calls
    assert killed.at_s < again.at_s
    assert cluster.outcomes(run) == ["session_replaced"]


def test_cancellation_while_the_node_is_down_stops_the_command_on_restart(cluster: Cluster) -> None:
    run = cluster.begin("command", 3600)
    cluster.crash(HOLDER, 15)
    cluster.run(8)
    cancelled = cluster.call(lambda service: service.runs.cancel(run.run_id))
    assert cancelled is not None and not cancelled.effective
    cluster.run(6)
    assert (cluster.latest(run).state, [end.outcome for end in cluster.commands.ends]) == ("cancelled", ["killed"])


def test_disconnected_command_blocks_overlap_but_not_a_pause(cluster: Cluster) -> None:
    run = cluster.begin("command", 3600, after_s=0.02, overlap_policy="skip")
    cluster.crash(HOLDER, 30)
    cluster.run(8)
    second = cluster.call(lambda service: service.jobs.run_now(run.job_id))
    paused = cluster.call(lambda service: service.jobs.pause(run.job_id))
    status = cluster.call(lambda service: service.cluster.status())
    assert second is not None and paused is not None and status is not None
    assert (second.state, paused.effective, status.nodes[-1].claims) == ("skipped", True, 1)


def test_command_outlives_its_job_version(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for limit in ("OLDER_EDITS_KEPT_MIN", "OLDER_EDITS_KEPT_MAX"):
        monkeypatch.setattr(f"statemachine.jobs.versions.{limit}", 0)
    run = cluster.begin("command", 20)
    for _ in range(10):
        assert cluster.call(lambda service: service.jobs.pause(run.job_id))
        assert cluster.call(lambda service: service.jobs.resume(run.job_id))
    assert cluster.read(lambda view: view.job_version(run.job_id, run.job_version)) is None
    cluster.crash(HOLDER, 1)
    cluster.run(20)
    assert (cluster.latest(run).state, len(cluster.commands.calls)) == ("succeeded", 1)


@pytest.mark.parametrize("kind", ["command", "http"])
def test_drain_deadline_redelivers_without_using_a_retry(cluster: Cluster, kind: str) -> None:
    run = cluster.begin(kind, 3600, run_on={})
    assert run.node is not None
    cluster.drain(run.node, deadline_s=10)
    cluster.run(8)
    assert cluster.outcomes(run) == []
    cluster.run(4)
    moved = cluster.latest(run)
    assert (cluster.outcomes(run), moved.state, moved.losses, moved.retries) == (["node_drained"], "running", 0, 0)
    assert moved.node != run.node


@pytest.mark.parametrize("deadline_s", [None, 3600])
@pytest.mark.parametrize("fields", [{}, *long_cases({"overlap_policy": "skip"}, {"delivery": "at_most_once"})])
def test_drain_moves_the_runs_that_are_claimed_ahead(
    cluster: Cluster, fields: dict[str, Any], deadline_s: float | None
) -> None:
    target = HttpTarget(url="http://target/1")
    for number in range(12):
        job = JobRequest(name=f"j{number}", schedule="@every 20s", jitter_s=15, max_retries=0, target=target, **fields)
        assert cluster.call(lambda service, job=job: service.jobs.create(job))
    cluster.run(20 - cluster.now_s)
    cluster.drain(HOLDER, deadline_s=deadline_s)
    drained_s = cluster.now_s
    cluster.run(17)
    assert len(cluster.attempts) == len({attempt.job_id for attempt in cluster.attempts}) == 12
    assert HOLDER not in {attempt.node for attempt in cluster.attempts if attempt.begun_s > drained_s}


def test_undo_cancels_the_deadline_and_restores_the_node(cluster: Cluster) -> None:
    run = cluster.begin("command", 8)
    cluster.drain(HOLDER, deadline_s=3)
    cluster.drain(HOLDER, undo=True)
    cluster.run(8)
    assert cluster.outcomes(run) == ["result"]
    cluster.drain(HOLDER, deadline_s=0)
    cluster.drain(HOLDER, undo=True)
    assert cluster.begin("command", 1, name="next").state == "succeeded"


@pytest.mark.parametrize(("kill_grace_s", "killed_after_s"), [(3, 5 + 3), (60, 5 + 5)])
def test_stop_attempts_on_exit_gives_the_grace_and_requeues(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, kill_grace_s: float, killed_after_s: float
) -> None:
    options: dict[str, Any] = {"stop_attempts_on_exit": True, "shutdown_timeout_s": 5}
    monkeypatch.setattr(in_memory, "NodeConfig", lambda **fields: NodeConfig(**options, **fields))
    cluster.command_executor = IgnoresSigterm
    cluster.crash(HOLDER, 0)
    cluster.run(2)
    run = cluster.begin("command", 3600, kill_grace_s=kill_grace_s)
    cluster.stop(HOLDER, 100)
    cluster.run(killed_after_s - 0.5)
    assert not cluster.commands.ends and not cluster.outcomes(run)
    cluster.run(2)
    assert (len(cluster.commands.ends), cluster.outcomes(run)) == (1, ["node_shutdown"])


def test_shutdown_waits_for_an_attempt_that_the_drain_deadline_stopped(cluster: Cluster) -> None:
    cluster.command_executor = IgnoresSigterm
    cluster.crash(HOLDER, 0)
    cluster.run(2)
    run = cluster.begin("command", 3600)
    cluster.drain(HOLDER, deadline_s=0)
    cluster.stop(HOLDER, 100)
    cluster.run(12)
    assert (cluster.outcomes(run), cluster.nodes[HOLDER].is_up) == (["node_drained"], False)


def test_purge_releases_the_runs_of_a_removed_node(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def claims() -> dict[str, int]:
        status = cluster.call(lambda service: service.cluster.status())
        assert status is not None
        return {node.node: node.claims for node in status.nodes}

    monkeypatch.setattr("node.service.cluster.service.REAP_SLICE_MAX", 2)
    runs = [cluster.begin("command", 3600, after_s=0.1, name=name, lease_s=86_400) for name in "abc"]
    leader = cluster.nodes["n1"].node
    assert leader is not None
    with pytest.raises(Conflict, match="live session"):
        cluster.wait_for(leader.service.cluster.purge(HOLDER))
    cluster.crash(HOLDER, 1000)
    cluster.members = ("n1", "n2")
    cluster.run(8)
    assert claims()[HOLDER] == 3
    assert [cluster.wait_for(leader.service.cluster.purge(HOLDER)) for _ in range(2)] == [3, 0]
    assert [(cluster.latest(run).state, cluster.outcomes(run)) for run in runs] == [("queued", ["lease_expired"])] * 3
    assert HOLDER not in claims()


def test_purge_leaves_kubernetes_jobs_for_a_takeover(cluster: Cluster) -> None:
    run = cluster.begin("kubernetes", 3600, target=KUBERNETES)
    cluster.crash(HOLDER, 1000)
    cluster.run(8)
    leader = cluster.nodes["n1"].node
    assert leader is not None
    assert cluster.wait_for(leader.service.cluster.purge(HOLDER)) == 0
    assert (cluster.latest(run).state, cluster.outcomes(run)) == ("running", [])


@pytest.mark.parametrize("case", ["plain", "at_most_once", "paused", "cancelled", "definition_gone"])
def test_takeover_creates_a_missing_job_only_if_that_is_safe(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    delivery = case if case == "at_most_once" else "at_least_once"
    run = cluster.begin("kubernetes", 3600, target=KUBERNETES, delivery=delivery)
    monkeypatch.setattr("statemachine.jobs.versions.JOB_VERSIONS_KEPT_MAX", 0)
    monkeypatch.setattr("statemachine.jobs.versions._within_limits", lambda _: set())
    commands = {
        "paused": c.PauseCluster(now_ms=cluster.now_ms),
        "cancelled": c.CancelRun(now_ms=cluster.now_ms, run_id=run.run_id),
        "definition_gone": c.PauseJob(now_ms=cluster.now_ms, job_id=run.job_id),
    }
    cluster.crash(HOLDER, 1)
    if case in commands:
        cluster.apply(cluster.serving[0], encode_command(commands[case]))
    cluster.run(5)
    first, second = (one.remote for one in cluster.jobs.assignments)
    assert first is not None and second is not None
    assert (second.handle, second.is_takeover, second.stop.is_set()) == (first.handle, True, case == "cancelled")
    assert first.may_repeat is (case != "at_most_once")
    assert case == "cancelled" or second.may_create is (case == "plain")


@pytest.mark.parametrize("deadline_s", [1.05, 1.2, 1.35])
def test_a_deadline_between_two_renewals_is_enforced_within_a_step(cluster: Cluster, deadline_s: float) -> None:
    cluster.begin("http", 3600)
    due_s = cluster.now_s + deadline_s
    cluster.drain(HOLDER, deadline_s=deadline_s)
    cluster.run(2)
    assert due_s <= cluster.attempts[0].ended_s <= due_s + 0.11
