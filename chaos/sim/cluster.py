"""A whole cluster simulated in one process on virtual time.

A simulation injects faults, heals them, and waits for the cluster to converge. A seed always gives the same trace.
"""

from collections import Counter
from collections.abc import Coroutine, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from chaos.checkers.single_faults import is_clear
from chaos.history.allowances import MAINTENANCE_S
from chaos.history.conditions import RECOVERED_S
from chaos.history.events import History, LeaderObserved, Pruned
from chaos.recording.archived import with_archived_args
from chaos.recording.clocks import ClockLog
from chaos.recording.replica_state import Backlog, final_state
from chaos.sim.environment.network import NO_PROCESS
from chaos.sim.environment.virtual_loop import Process, VirtualLoop
from chaos.sim.environment.world import World
from chaos.sim.faults import LEARNER, FaultInjector
from chaos.sim.hosts.host import Host
from chaos.sim.hosts.node import SimulatedNode
from chaos.sim.hosts.task_worker import CAPACITY, SimulatedTaskWorker
from chaos.sim.hosts.worker import SimulatedWorker
from chaos.sim.plan import HEAL_S, Plan
from chaos.sim.single_faults import inject_single
from chaos.workload.backlogs import BacklogWorkload
from chaos.workload.completions import finish_attempt
from chaos.workload.groups import GROUPS, GroupOperator
from chaos.workload.hostile import HostileWorkload
from chaos.workload.jobs import ABSENT_TAGGED, PINNED_TAGS
from chaos.workload.leases import EDITOR_CLIENTS, LONG_JOBS, keep_changing, run_long_job
from chaos.workload.names import CONTENDERS, NameClient
from chaos.workload.observer import Observer
from chaos.workload.requests import Call, Requests
from chaos.workload.steady import create_steady_jobs
from chaos.workload.tasks import TASK_WORKERS, hold_lock, use_tasks
from chaos.workload.workload import Client
from executor.base.interface import Assignment
from node.base.isolation import error_counts
from node.interface.responses import VerificationResponse
from raftlog.base.interface import LogStatus
from statemachine.model.history_files import HistoryFile
from statemachine.model.limits import TIME_MS_MAX
from statemachine.queries.read_view import ReadView

CLIENTS = 2
READERS = 1
READ_EVERY_S = 0.3
HOSTILE_SELECTORS = 100
"""Distinct `run_on` values of the hostile team. CPU time is not simulated, so more would show nothing new."""
FAULTS_S_MAX = 600.0
LEADER_POLL_S = 0.05
LEARNER_JOIN_S = (0.5, 8.0)
"""Earliest and latest time at which the learner joins."""
SETTLED_POLL_S = 0.1
BUSY_LOOP_CALLBACKS = 20_000
"""Number of callbacks within LEADER_POLL_S above which a process is in a busy loop. About 100 is normal."""
COMMIT_DELAYS = 10
"""Mean network delays in a slow commit. It has four hops, and each message waits for those before it."""
ZONES = ("a", "b")
GPU_TAGS = {"gpu": "yes"}
"""The tags of the learner and the workers. The first member has them too, unless a learner is sure to stay."""


class BusyLoop(Exception):
    """A process is in a busy loop, so the simulation would never finish."""


class SimulatedCluster:
    """One simulation, with node data under `root`. Call `run` to get the history, then `close`."""

    def __init__(self, seed: int, plan: Plan, root: Path) -> None:
        self.world = world = World(seed, plan)
        self.plan = plan
        self.loop = world.loop
        self.loop.on_unhandled = self._on_unhandled
        self.learners = (LEARNER,) if plan.has_learner else ()
        tags = tags_of(self.world.members, self.learners, removable=plan.learner_removable)
        self.nodes = {
            name: SimulatedNode(name, world, root, tags=tags[name], call_peer=self.call_node)
            for name in (*self.world.members, *self.learners)
        }
        self.workers = {
            f"w{number}": SimulatedWorker(
                f"w{number}", world, self.nodes, {"zone": ZONES[number % len(ZONES)], **GPU_TAGS}
            )
            for number in range(1, plan.workers + 1)
        }
        """The stateless workers. Unlike `nodes`, they have no state and no API."""
        self.clients: list[Client | HostileWorkload | NameClient | GroupOperator | BacklogWorkload] = []
        self.targets: list[Requests] = []
        """Targets that accepted an attempt for asynchronous completion."""
        self.observer = Observer(tuple(self.nodes), self.call_node, self.loop.time)
        self.faults = FaultInjector(world, self.nodes, self.workers)
        world.network.endpoints.update(self.nodes)
        world.truth.on_claimed = self.faults.race_with_zombie
        world.truth.archive.count_copies = self._count_copies
        world.recorder.on_accepted = self._on_accepted
        self._client_process = Process("clients")
        self._errors: list[str] = []
        self._errors_before = error_counts.copy()
        self._leaders: dict[int, str] = {}
        self._leader_changes: list[LeaderObserved] = []
        self._clocks = ClockLog()
        self._backlog = Backlog()
        self._callbacks = 0
        self._leader_agreed_s: float | None = None
        self._index_at_healing = 0
        self._caught_up_s: float | None = None

    def run(self) -> History:
        """Run the simulation and return its history."""
        for name in self.world.members:
            self.nodes[name].boot()
        for name in self.learners:
            joins_s = self.world.rng("join").uniform(*LEARNER_JOIN_S)
            self.loop.call_later(joins_s, self.nodes[name].boot, context=NO_PROCESS)
        for worker in self.workers.values():
            worker.boot()
        self._monitor()
        workloads = {
            "ordinary": self._ordinary_workload,
            "hostile": self._hostile_workload,
            "leases": self._lease_workload,
            "names": self._name_workload,
            "groups": self._group_workload,
            "backlogs": self._backlog_workload,
            "steady": self._steady_workload,
        }
        for work in (*workloads[self.plan.workload](), self.observer.run()):
            self.loop.call_soon(self.loop.create_task, work, context=self._client_process.context)
        if self.plan.single is not None:
            inject = partial(inject_single, self.faults, self.plan.single, self._heal)
            self.loop.call_later(self.plan.faults_from_s, inject, context=NO_PROCESS)
        elif self.plan.workload != "hostile":
            self.loop.call_later(self.plan.faults_from_s, self.faults.start, self._heal, context=NO_PROCESS)
        try:
            self._run_both_phases()
        except Exception as error:
            # The simulation cannot continue, but the partial history is still checked.
            self._errors.append(f"the simulation ended early: {type(error).__name__}: {error}")
        return self._history(self.world.healed_s or self.loop.time())

    def _run_both_phases(self) -> None:
        while self.world.healed_s is None and self.loop.time() < FAULTS_S_MAX:
            self.loop.run_until(self.loop.time() + 1.0)
        if self.world.healed_s is None:
            self._heal()
        assert self.world.healed_s is not None
        self.loop.run_until(self.world.healed_s + self.plan.calm_s)
        while self.loop.time() < self.world.healed_s + HEAL_S and not self._is_settled():
            self.loop.run_until(self.loop.time() + SETTLED_POLL_S)

    def _is_settled(self) -> bool:
        """Return True if all requests have ended, the replicas are at the same index, and the backlog has drained.

        The backlog is every run released before the end of recovery. If the cluster never settles, the checkers report
        it.
        """
        present = self._present()
        if self.plan.single is not None and not is_clear(self.observer.reports[-1], self.nodes):
            return False
        if self._leader_agreed_s is None or any(node.node is None for node in present):
            return False
        if any(operation.ended_s == float("inf") for client in self.clients for operation in client.operations):
            return False
        states = [node.read(ReadView.applied_index) for node in present]
        before_ms = self.plan.epoch_ms + round(1000 * (self.world.healed_s or 0.0) + 1000 * RECOVERED_S)
        is_drained = partial(self._backlog.is_drained, job_ids=self._job_ids(), released_before_ms=before_ms)
        return len(set(states)) == 1 and present[0].read(is_drained) and not present[0].read(self._owes_notifications)

    def _owes_notifications(self, view: ReadView) -> bool:
        """Return whether a notification that the checkers expect by now is still queued, other than for a digest."""
        before_ms = self.plan.epoch_ms + 1000 * (self.loop.time() - MAINTENANCE_S)
        return any(one.at_ms <= before_ms and not one.may_digest for one in view.notifications_until(TIME_MS_MAX))

    def _present(self) -> list[SimulatedNode]:
        """Return the nodes that have not been removed permanently."""
        return [node for node in self.nodes.values() if not node.is_removed]

    def _hosts(self) -> list[Host]:
        return [*self.nodes.values(), *self.workers.values()]

    def close(self) -> None:
        self._client_process.alive = False
        for node in self._hosts():
            node.crash("shutdown", downtime_s=1e9)
            for process in node.dead:
                process.close_tasks()
        self._client_process.close_tasks()

    def _ordinary_workload(self) -> list[Coroutine[None, None, None]]:
        clients = [self._client(number) for number in range(CLIENTS + READERS)]
        self.clients += clients
        jobs = self.plan.jobs // CLIENTS + 1
        pinned = ABSENT_TAGGED in self.plan.faults
        works = [client.work(self.plan.call_every_s, jobs, pinned=pinned) for client in clients[:CLIENTS]]
        self.clients.append(owner := self._client(len(clients)))
        works.append(owner.keep_stopped_jobs())
        return works + [client.read_only(READ_EVERY_S) for client in clients[CLIENTS:]] + self._task_workload()

    def _task_workload(self) -> list[Coroutine[None, None, None]]:
        user, holder = (self._client(len(self.clients) + number) for number in range(2))
        self.clients += [user, holder]
        return [use_tasks(user, self.world.rng("tasks")), hold_lock(holder), *self._task_workers()]

    def _task_workers(self) -> list[Coroutine[None, None, None]]:
        workers = [SimulatedTaskWorker(name, self.world, self.call_node) for name in TASK_WORKERS]
        self.faults.task_workers += workers
        return [worker.run() for worker in workers]

    def _backlog_workload(self) -> list[Coroutine[None, None, None]]:
        requests = Requests("c0", tuple(self.nodes), self.call_node, self.loop.time, self.world.rng("backlogs"))
        self.clients.append(workload := BacklogWorkload(requests, self.plan.epoch_ms))
        return [workload.work(), *self._task_workers()]

    def _lease_workload(self) -> list[Coroutine[None, None, None]]:
        clients = [self._client(number) for number in range(LONG_JOBS + EDITOR_CLIENTS)]
        self.clients += clients
        long_jobs = (run_long_job(owner, number) for number, owner in enumerate(clients[:LONG_JOBS]))
        changes = (keep_changing(editor, number) for number, editor in enumerate(clients[LONG_JOBS:]))
        return [*long_jobs, *changes]

    def _steady_workload(self) -> list[Coroutine[None, None, None]]:
        self.clients.append(client := self._client(0))
        return [create_steady_jobs(client)]

    def _name_workload(self) -> list[Coroutine[None, None, None]]:
        def connect(number: int) -> NameClient:
            rng = self.world.rng("client", number)
            own, rival = (
                Requests(f"{c}{number}", tuple(self.nodes), self.call_node, self.loop.time, rng) for c in "cr"
            )
            return NameClient(own, rival, self.plan.epoch_ms)

        reminder, *contenders = map(connect, range(CONTENDERS + 1))
        self.clients += [reminder, *contenders]
        return [reminder.remind(), *(client.contend() for client in contenders)]

    def _group_workload(self) -> list[Coroutine[None, None, None]]:
        works = []
        for number, name in enumerate(GROUPS):
            requests = Requests(name, tuple(self.nodes), self.call_node, self.loop.time, self.world.rng("group", name))
            operator, owner = GroupOperator(name, requests), self._client(number)
            self.clients += [operator, owner]
            works.append(operator.work(owner))
        return works

    def _hostile_workload(self) -> list[Coroutine[None, None, None]]:
        rng = self.world.rng("hostile")
        workload = HostileWorkload(
            lambda name: Requests(name, tuple(self.nodes), self.call_node, self.loop.time, rng),
            sink_url="http://sink.example",
            epoch_ms=self.plan.epoch_ms,
            slots=self.plan.slots * len(self.nodes),
            selectors=HOSTILE_SELECTORS,
            more_attacks={},
        )
        self.clients.append(workload)

        async def inject_faults() -> None:
            await workload.wait_before_faults()
            self.faults.start(self._heal)

        return [workload.work(), inject_faults()]

    def _client(self, number: int) -> Client:
        rng = self.world.rng("client", number)
        return Client(
            f"c{number}", tuple(self.nodes), self.call_node, self.loop.time, rng, self.plan.epoch_ms, commands=True
        )

    async def call_node(self, node: str, call: Call) -> Any:
        return await self.nodes[node].call(call)

    def _count_copies(self, file: HistoryFile) -> int:
        return sum(file.path in self.nodes[name].machine.archive.ever_stored for name in self.world.members)

    def _on_accepted(self, call: Assignment) -> None:
        """Start a target that completes the attempt later, through the nodes that the request names."""
        rng = self.world.rng("target", call.run_id, call.fence_token)
        name = f"target {len(self.targets)}"
        named = tuple(str(urlsplit(url).hostname) for url in call.api_urls)
        target = Requests(name, named, self.call_node, self.loop.time, rng)
        self.targets.append(target)
        beats = call.target.get("heartbeat_s") is not None
        work = finish_attempt(target, call.run_id, call.fence_token, call.timeout_s, beats=beats)
        self.loop.call_soon(self.loop.create_task, work, context=self._client_process.context)

    def _heal(self) -> None:
        """Heal all faults and stop the clients."""
        self.world.trace_event("heal")
        self.world.healed_s = self.loop.time()
        known = [node.status.applied_index for node in self.nodes.values() if node.status is not None]
        self._index_at_healing = max(known, default=0)
        for client in self.clients:
            client.stop()
        self.world.network.heal()
        for node in self._hosts():
            node.repair()

    def _monitor(self) -> None:
        """Poll all nodes for leadership, recovery, wrong clocks and busy loops."""
        if self.loop.callbacks - self._callbacks > BUSY_LOOP_CALLBACKS:
            raise BusyLoop(f"{self.loop.busiest()} is in a busy loop at {self.loop.time():.3f}")
        self._callbacks = self.loop.callbacks
        statuses = [node.status for node in self.nodes.values() if node.status is not None]
        for status in statuses:
            if status.leader == status.node and self._leaders.setdefault(status.term, status.node) != status.node:
                self._errors.append(f"two leaders in term {status.term}")
        self._observe_leader(statuses)
        self._observe_recovery(statuses)
        for host in self._hosts():  # A clock may have changed at any time since the last poll.
            self._clocks.observe(self.loop.time() - LEADER_POLL_S, host.name, host.clock.offsets_s())
        self.loop.call_later(LEADER_POLL_S, self._monitor, context=NO_PROCESS)

    def _observe_leader(self, statuses: Sequence[LogStatus]) -> None:
        voters = [status for status in statuses if status.node in self.world.members]
        known = Counter((status.term, status.leader) for status in voters if status.leader is not None)
        (term, leader), votes = known.most_common(1)[0] if known else ((0, None), 0)
        if votes <= len(self.world.members) // 2:
            leader = None
        last = self._leader_changes[-1] if self._leader_changes else None
        if last is None or (last.node, last.term) != (leader, term):
            self._leader_changes.append(LeaderObserved(at_s=self.loop.time(), node=leader, term=term))

    def _observe_recovery(self, statuses: Sequence[LogStatus]) -> None:
        if self.world.healed_s is None or len(statuses) < len(self._present()):
            return
        leaders = {status.leader for status in statuses}
        if self._leader_agreed_s is None and len(leaders) == 1 and None not in leaders:
            self._leader_agreed_s = self.loop.time()
        if self._caught_up_s is None and min(one.applied_index for one in statuses) >= self._index_at_healing:
            self._caught_up_s = self.loop.time()

    def _on_unhandled(self, process: Process, error: BaseException) -> None:
        """Record an unhandled exception and crash its node, as the real processes would exit."""
        self._errors.append(f"{process.name}: {type(error).__name__}: {error}")
        self.world.trace_event("unhandled error", process.name, type(error).__name__)
        for node in self._hosts():
            if process in node.processes:
                self.loop.call_soon(node.crash, "unhandled error", context=NO_PROCESS)

    def _contained_errors(self) -> list[str]:
        errors = error_counts - self._errors_before
        return [f"{count} internal errors in {component}" for component, count in errors.items()]

    def _job_ids(self) -> set[str]:
        """Return the IDs of all jobs that a client created or deleted. A list may reveal an unacknowledged create."""
        operations = (operation for client in self.clients for operation in client.operations)
        return {one.subject for one in operations if one.kind in ("create", "delete", "remind") and one.subject}

    def _verify(self) -> list[VerificationResponse]:
        """Run `horae verify` on a node that has every history file. A separate loop leaves the trace unchanged."""
        pages: list[VerificationResponse] = []
        for host in self._present():
            if host.node is None or host.raft is None or not self._has_all_files(host):
                continue
            loop, cursor = VirtualLoop(), None  # type: ignore[abstract]
            while not pages or (cursor := pages[-1].next_cursor):
                page = host.node.service.verification.page(from_ms=0, cursor=cursor, consistency="local")
                task = self._client_process.context.run(loop.create_task, page)
                loop.run_until(loop.time() + 1.0)
                pages.append(task.result()[0])
            break
        return pages

    @staticmethod
    def _has_all_files(host: SimulatedNode) -> bool:
        return all(map(host.machine.archive.is_intact, host.read(lambda view: list(view.history_files()))))

    def _history(self, healed_s: float) -> History:
        job_ids = self._job_ids()
        folders = {name: node.machine.archive for name, node in self.nodes.items()}
        states = [
            node.read(partial(final_state, node.name, job_ids=job_ids, folders=folders))
            for node in self.nodes.values()
            if node.raft is not None
        ]
        pruned = [entry.run_id for entry in self.world.truth.truth if isinstance(entry, Pruned)]
        return History(
            operations=[
                *(one for client in self.clients for one in client.operations),
                *(one for target in self.targets for one in target.operations),
            ],
            truth=self.world.truth.truth,
            calls=list(self.world.recorder.calls),
            call_ends=list(self.world.recorder.ends),  # Copied, because `close` appends more.
            faults=self.faults.injected,
            states=[
                self.world.truth.pruned_records.restore_into(with_archived_args(state, self.world.truth.truth), pruned)
                for state in states
            ],
            healed_s=healed_s,
            leader_agreed_s=self._leader_agreed_s,
            end_s=self.loop.time(),
            epoch_ms=self.plan.epoch_ms,
            errors=[
                *self._errors,
                *self.world.truth.divergences,
                *self.world.truth.failures.values(),
                *self._contained_errors(),
            ],
            outages=self.world.outages.all(),
            clock_errors=self._clocks.errors,
            leaders=self._leader_changes,
            notifications=list(self.world.receiver.notifications),
            health_reports=self.observer.reports,
            votes=self.world.network.votes,
            workers=(*self.learners, *self.workers),
            tags={node.name: node.tags for node in self._hosts()},
            task_slots=CAPACITY * len(self.faults.task_workers),
            task_workers_ready_s=min(healed_s, max((one.ready_s for one in self.faults.task_workers), default=0.0)),
            commit_s=COMMIT_DELAYS * self.plan.delay_s + self.plan.delay_tail_s,
            caught_up_s=self._caught_up_s,
            verification=self._verify(),
        )


def tags_of(members: Sequence[str], learners: Sequence[str], *, removable: bool) -> dict[str, Mapping[str, str]]:
    """Return the placement tags of each node. `removable` is True if the learner may be removed permanently."""
    zones = {name: {"zone": ZONES[number % len(ZONES)]} for number, name in enumerate((*members, *learners))}
    special = (*learners, *members[:1]) if removable or not learners else learners
    zones[members[-1]] |= PINNED_TAGS
    return {name: zone | (GPU_TAGS if name in special else {}) for name, zone in zones.items()}
