"""A live run: inject faults, heal them, wait for convergence, and check the history with the simulator's checkers."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import aiohttp
import msgspec

from chaos.checkers.verdict import find_violations
from chaos.history.events import (
    Claimed,
    FinalState,
    HealthReport,
    History,
    Metadata,
    Notification,
    TargetCall,
    TargetCallEnd,
    Truth,
    Violation,
)
from chaos.history.file import write_history
from chaos.history.notifications import parse_notifications
from chaos.live import sink
from chaos.live.attacks import hostile_workload
from chaos.live.client import HttpScheduler, LiveClient
from chaos.live.cluster import READY_S, WORKER_SLOTS, LiveCluster
from chaos.live.http import ErrorResponse, NodeHttp
from chaos.live.nemeses.injector import Nemeses
from chaos.live.plan import LivePlan, draw_schedule, draw_single_faults
from chaos.recording.archived import with_archived_args
from chaos.recording.replica_replay import Replayed, replay_across_upgrade
from chaos.recording.replica_state import Backlog, final_state
from chaos.workload.hostile import HostileWorkload
from chaos.workload.jobs import ABSENT_TAGGED, PINNED_TAGS
from chaos.workload.observer import Observer
from chaos.workload.requests import Call, NodeUnreachable, Send
from chaos.workload.steady import create_steady_jobs
from chaos.workload.tasks import hold_lock, use_tasks
from node.base.clock import SystemClock, rfc3339
from node.interface.responses import VerificationResponse

CLIENTS = 3
JOBS_PER_CLIENT = 4
CALL_EVERY_S = (0.2, 0.5, 1.5)
SETTLES_S_MIN = 25.0
"""Minimum time from healing to the end of the run, so that start delays after recovery can be measured."""
SETTLES_S_MAX = 45.0
"""Maximum time from healing to the end. The checkers decide whether any remaining work is legitimate, such as the queue
of a job that forbids overlap.
"""
CLIENT_STOP_S = 40.0
"""Time allowed for a client's last request, including retries."""
SLOW_COMMIT_S = 1.0
"""All processes share one machine, which may be busy."""
POLL_EVERY_S = 0.2
HISTORY_NAME = "history.jsonl"


@dataclass(frozen=True, kw_only=True, slots=True)
class LiveVerdict:
    history: History
    violations: list[Violation]
    entries: int
    faults: Counter[str]


class LiveRun:
    """One live run. Node data, logs and the history are kept in `root`, which must exist. `progress` prints a line."""

    def __init__(self, plan: LivePlan, root: Path, progress: Callable[[str], None]) -> None:
        clock = SystemClock()
        self._plan = plan
        self._root = root
        self._cluster = LiveCluster(root, plan, monotonic=clock.monotonic, progress=progress)
        self._epoch_ms = clock.wall_ms() - round(self._cluster.now() * 1000)
        self._progress = progress
        self._clients: list[LiveClient | HostileWorkload] = []
        self._health_reports: list[HealthReport] = []
        self._verification: list[VerificationResponse] = []
        self._backlog = Backlog()
        self._drained_s: float | None = None
        self._caught_up_s: float | None = None
        self._indexes_before_stop: list[int] = []
        self._leader_agreed_s: float | None = None
        self._healed_s = 0.0
        self._index_at_healing = 0
        self._end_s = 0.0

    async def run(self) -> LiveVerdict:
        """Run and check. Raises CommandFailed, LoginFailed, OSError or TimeoutError if the cluster cannot start."""
        if self._plan.one_by_one:
            schedule = draw_single_faults(self._plan.seed, self._plan.nemeses)
        else:
            schedule = draw_schedule(self._plan.seed, duration_s=self._plan.duration_s, kinds=self._plan.nemeses)
        async with self._cluster as cluster:
            nemeses = Nemeses(cluster, schedule, self._plan.seed)
            if not await cluster.wait_ready(READY_S):
                raise TimeoutError(f"the nodes did not become ready within {READY_S:g} s; check their logs")
            session = await cluster.log_in()
            await cluster.start_workers()
            work = await self._start_hostile_workload(session) if self._plan.hostile else self._start_workload(session)
            observer = Observer(tuple(cluster.nodes), self._sender(session), cluster.now)
            self._health_reports, observing = observer.reports, asyncio.create_task(observer.run())
            try:
                if self._plan.one_by_one:
                    await nemeses.run_one_by_one(observer.reports)
                else:
                    await nemeses.run(cluster.now() + self._plan.duration_s)
                if cluster.transfers:
                    self._progress(f"{cluster.now():7.1f} s  completed {cluster.transfers} leadership transfers")
                await self._heal()
                await self._settle(work)
                await self._verify(session)
                self._end_s = cluster.now()
            finally:
                if not observing.cancel():
                    cluster.failed(observing.exception())
            states = await self._stop()
        self._progress("replaying and checking")
        history = self._history(nemeses, states)
        write_history(self._root / HISTORY_NAME, history)
        return LiveVerdict(
            history=history,
            violations=find_violations(history),
            entries=len(cluster.shared.entries),
            faults=nemeses.outcomes,
        )

    async def _start_hostile_workload(self, session: aiohttp.ClientSession) -> list[asyncio.Task[None]]:
        """Start the hostile-tenant workload and let it run without faults for a while."""
        workload = await hostile_workload(self._cluster, session, random.Random(self._plan.seed), self._epoch_ms)
        self._clients.append(workload)
        task = asyncio.create_task(workload.work())
        await workload.wait_before_faults()
        return [task]

    def _sender(self, session: aiohttp.ClientSession) -> Send:
        schedulers = {name: HttpScheduler(session, node.place.url) for name, node in self._cluster.nodes.items()}

        async def reach(node: str, call: Call) -> Any:
            return await call(schedulers[node])  # type: ignore[arg-type]  # the methods that a client calls

        return reach

    def _start_workload(self, session: aiohttp.ClientSession) -> list[asyncio.Task[None]]:
        """Start the ordinary or the steady workload, whose clients use all nodes."""
        cluster, reach = self._cluster, self._sender(session)
        rng = random.Random(f"work {self._plan.seed}")
        every_s = rng.choice(CALL_EVERY_S)
        names = tuple(cluster.nodes)
        clients = [
            LiveClient(f"c{number}", names, reach, cluster.now, random.Random(rng.random()), self._epoch_ms)
            for number in range(CLIENTS + 3)
        ]
        self._clients += clients
        for client in clients:
            client.sink_url = cluster.sink_url
        if self._plan.one_by_one:
            # `no-egress` stops only new connections, so it would not affect calls on a kept one.
            return [asyncio.create_task(create_steady_jobs(clients[0], f"{cluster.sink_url}/quick?close"))]
        pinned = ABSENT_TAGGED in self._plan.nemeses
        owner, task_user, lock_holder = clients[CLIENTS:]
        works = [
            *(client.work(every_s, JOBS_PER_CLIENT, pinned=pinned) for client in clients[:CLIENTS]),
            owner.keep_stopped_jobs(),
            *((use_tasks(task_user, rng), hold_lock(lock_holder)) if cluster.task_workers else ()),
        ]
        return [asyncio.create_task(work) for work in works]

    async def _heal(self) -> None:
        """Restart all nodes, record the healing time, and stop the clients.

        The cluster counts as healed once every process responds, because Python's start-up time is not under test.
        """
        cluster = self._cluster
        for node in (cluster.processes | cluster.task_workers).values():
            node.resume()
            node.up()
        if not await cluster.wait_responding(READY_S):
            cluster.errors.append(f"not all nodes responded {READY_S:g} s after everything was healed")
        self._healed_s = cluster.now()
        self._progress(f"{self._healed_s:7.1f} s  healed")
        self._index_at_healing = cluster.applied_max()
        for client in self._clients:
            client.stop()

    async def _settle(self, work: Sequence[asyncio.Task[None]]) -> None:
        """Wait for the cluster to recover and drain its backlog, then for the clients to stop."""
        cluster = self._cluster
        while True:
            since_s = cluster.now() - self._healed_s
            self._observe_recovery()
            done = None not in (self._drained_s, self._caught_up_s, self._leader_agreed_s)
            if since_s > SETTLES_S_MAX or (done and since_s > SETTLES_S_MIN):
                break
            await asyncio.sleep(POLL_EVERY_S)
        pending = [task for task in work if not task.done()]
        if pending:
            await asyncio.wait(pending, timeout=CLIENT_STOP_S)
        for task in work:
            if not task.done() or task.exception() is not None:
                cluster.failed(task.exception() if task.done() else TimeoutError("a client did not stop"))
                task.cancel()
        if not await cluster.wait_workers():
            cluster.errors.append("not all workers were available after everything was healed")

    async def _verify(self, session: aiohttp.ClientSession) -> None:
        """Run `horae verify` on all of the history."""
        node = NodeHttp(session, next(iter(self._cluster.nodes.values())).place.url)
        query: str | None = f"from={rfc3339(0)}"
        try:
            while query:
                body, _ = await asyncio.wait_for(node.request("GET", f"/v1/verification?{query}"), READY_S)
                self._verification.append(page := msgspec.convert(body, VerificationResponse))
                query = page.next_cursor and f"cursor={page.next_cursor}"
        except (ErrorResponse, NodeUnreachable, TimeoutError) as error:
            self._cluster.errors.append(f"horae verify failed after everything was healed: {error!r}")

    def _observe_recovery(self) -> None:
        cluster = self._cluster
        now_s = cluster.now()
        if self._leader_agreed_s is None and cluster.agrees_on_leader:
            self._leader_agreed_s = now_s
        if self._caught_up_s is None and all(cluster.applied(name) >= self._index_at_healing for name in cluster.nodes):
            self._caught_up_s = now_s
        if self._drained_s is None and self._caught_up_s is not None and self._is_drained():
            self._drained_s = now_s

    def _is_drained(self) -> bool:
        before_ms = self._epoch_ms + round(self._healed_s * 1000)
        reader = self._cluster.replicas[next(iter(self._cluster.nodes))].state()
        if reader is None:
            return False
        with reader.read_view() as view:
            return self._backlog.is_drained(view, self._job_ids(), before_ms)

    def _job_ids(self) -> set[str]:
        operations = [operation for client in self._clients for operation in client.operations]
        return {one.subject for one in operations if one.kind in ("create", "delete") and one.subject}

    async def _stop(self) -> list[FinalState]:
        """Stop all nodes and return the state on their disks."""
        cluster = self._cluster
        cluster.check_exits()
        self._progress(f"{cluster.now():7.1f} s  stopping")
        self._indexes_before_stop = [cluster.applied(name) for name in cluster.nodes]
        for nodes in (cluster.workers | cluster.task_workers, cluster.nodes):
            left = await asyncio.gather(*(node.stop() for node in nodes.values()))
            for name, in_time in zip(nodes, left, strict=True):
                if not in_time:
                    cluster.errors.append(f"{name} did not exit in time at the end")
        cluster.poll_logs()
        job_ids = self._job_ids()
        states = []
        for name in cluster.nodes:
            reader = cluster.replicas[name].state()
            if reader is None:
                cluster.errors.append(f"{name} has no state at the end")
                continue
            with reader.read_view() as view:
                states.append(final_state(name, view, job_ids, {one: cluster.archive(one) for one in cluster.nodes}))
        return states

    def _contained_errors(self) -> list[str]:
        """Search the nodes' logs for quarantines and other exceptions that were caught without a crash."""
        logs = sorted(self._cluster.root.glob("*.log"))
        return [f"{log.name} reports an internal error" for log in logs if b"internal error in " in log.read_bytes()]

    def _history(self, nemeses: Nemeses, states: list[FinalState]) -> History:
        cluster = self._cluster
        marks = {state.applied_index for state in states}
        build = next((node.build for node in cluster.nodes.values() if node.build), {})
        replayed = replay_across_upgrade(cluster.shared, self._root / "replay", marks, build)
        lines = list(sink.read_record(cluster.sink_file))
        calls = self._located([line.call for line in lines if line.call], replayed.truth)
        outages = [outage for node in cluster.processes.values() for outage in node.outages]
        return History(
            operations=[operation for source in (*self._clients, cluster) for operation in source.operations],
            truth=replayed.truth,
            calls=calls,
            call_ends=self._located([line.end for line in lines if line.end], replayed.truth),
            faults=sorted(nemeses.injected, key=lambda fault: fault.at_s),
            states=[with_archived_args(state, replayed.truth) for state in states],
            healed_s=self._healed_s,
            leader_agreed_s=self._leader_agreed_s,
            end_s=self._end_s,
            epoch_ms=self._epoch_ms,
            errors=[
                *cluster.errors,
                *cluster.shared.divergences,
                *self._compare_with_replay(replayed, states),
                *self._contained_errors(),
            ]
            + ([] if calls else ["no target was called, so the run checked nothing"]),
            outages=sorted(outages, key=lambda outage: outage.from_s),
            clock_errors=cluster.clocks.errors,
            small_disks=tuple(cluster.disks),
            leaders=cluster.leaders,
            notifications=[item for line in lines if line.notified for item in self._notifications(line.notified)],
            health_reports=self._health_reports,
            samples=cluster.samples,
            workers=tuple(cluster.workers),
            tags={name: PINNED_TAGS if name == cluster.pinned_node else {} for name in cluster.processes},
            task_slots=WORKER_SLOTS * len(cluster.task_workers),
            commit_s=SLOW_COMMIT_S,
            caught_up_s=self._caught_up_s,
            indexes_before_stop=self._indexes_before_stop,
            verification=self._verification,
            recorded_targets=("http", "task"),
            preemptive_pauses=True,
            metadata=Metadata(
                harness="live",
                seed=self._plan.seed,
                nodes=self._plan.nodes,
                commit=self._plan.commit,
                command=self._plan.command,
                started_ms=self._epoch_ms,
                real_s=cluster.now(),
            ),
        )

    def _compare_with_replay(self, replayed: Replayed, states: list[FinalState]) -> list[str]:
        """Compare each node's final state with the replayed log at the same index, and describe the differences."""
        found = []
        gaps = self._cluster.shared.gaps()
        if gaps:
            found.append(f"the recorded log has gaps: {len(gaps)} entries from {gaps[0]} on were never seen")
        for state in states:
            digest = replayed.digests.get(state.applied_index)
            if digest is None:
                found.append(
                    f"{state.node} is at index {state.applied_index}, but replay ended at {replayed.last_index}"
                )
            elif digest != state.digest:
                found.append(f"the state of {state.node} at index {state.applied_index} differs from the replayed log")
        return found

    def _notifications(self, received: sink.Notified) -> list[Notification]:
        cluster = self._cluster
        return parse_notifications(
            received.at - cluster.origin_s,
            cluster.node_of_peer.get(received.peer, "?"),
            cluster.sink_url + received.path,
            received.body.encode(),
            received.message_id,
            accepted=received.accepted,
        )

    def _located[CallEvent: (TargetCall, TargetCallEnd)](
        self, events: Sequence[CallEvent], truth: Sequence[Truth]
    ) -> list[CallEvent]:
        """Give the sink's events their run time and node. The caller is found by address or, on loopback, by claim."""
        cluster = self._cluster
        holders = {(one.run_id, one.token): one.node for one in truth if isinstance(one, Claimed)}
        located = []
        for event in events:
            node = cluster.node_of_peer.get(event.node) or holders.get((event.run_id, event.token), "?")
            located.append(replace(event, at_s=event.at_s - cluster.origin_s, node=node))
        return located
