"""A live cluster: `horae serve` processes, a recording target, and the monitors that observe them.

Each node runs in its own network namespace, or all run on loopback.
"""

import asyncio
import os
import random
import shutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import aiohttp

import horae_sdk
from chaos.history.events import LeaderObserved, Operation, Sample
from chaos.live import application, sink, slow_syncs
from chaos.live.clock import delete_stale_faketime_files, faketime_environment, libfaketime, write_offset
from chaos.live.disk import SmallDisk
from chaos.live.http import NodeHttp, log_in, open_session
from chaos.live.network import BridgedNetwork, name_of
from chaos.live.node import Exit, LiveNode
from chaos.live.plan import CLOCK_KINDS, SYNC_KINDS, FaultFailed, LivePlan
from chaos.live.services import S3, S3_ENVIRONMENT, Services
from chaos.recording.archived import missing_files
from chaos.recording.clocks import ClockLog
from chaos.recording.replica_log import Replica, SharedLog
from chaos.workload.jobs import PINNED_TAGS
from chaos.workload.requests import NodeUnreachable
from chaos.workload.tasks import TASK_WORKERS
from executor.base.helper_process import module_command
from node.archive.folder import FOLDER_NAME, ArchiveFolder
from node.base.worker_protocol import CLUSTER_ID_HEADER
from node.interface.errors import HoraeError
from node.launcher.cluster import loopback_places
from node.launcher.ports import PortBlock
from node.launcher.process import NodePlace, NodeProcess, ensure_secret

RAFT_LOG_MIB = 1
"""The smallest Raft log size, so that a node that was down for long must recover from a snapshot."""
LOG_POLL_S = 0.2
"""Poll interval for the Raft logs. Checks that compare a time with the log have this much tolerance."""
READY_S = 30.0
"""Time allowed for a node to become ready in a healthy cluster."""
RETRY_S = 0.5
TRY_TIMEOUT_S = 3.0
STATUS_EVERY_S = 0.3
STATUS_TIMEOUT_S = 1.0
ADMIN_TIMEOUT_S = 10.0
SAMPLE_EVERY_S = 5.0
POLL_EVERY_S = 0.1
HTTP_PORT, RAFT_PORT, SINK_PORT = 8101, 7101, 8080
SINK = "sink"
SINK_START_S = 15.0
NODE_SLOTS = 256
"""Fewer than the default, so that a small machine can fill them all with hanging calls."""
WORKER_SLOTS = 2
"""Few, because members get only the runs that no worker has room for."""
NODE_FLAGS = (
    *("--auth", "tokens", "--insecure", "--allow-commands", "--shutdown-timeout", "5", "--slots", str(NODE_SLOTS)),
    *("--raft-log-mib", str(RAFT_LOG_MIB), "--archive-after-s", "30", "--archive-wait-s", "2"),
)
WORKER_FLAGS = ("--insecure", "--slots", str(WORKER_SLOTS), "--shutdown-timeout", "5")
TASK_WORKER_ARGUMENTS = ("worker", f"{application.__name__}:load", "--concurrency", str(WORKER_SLOTS), "--grace", "1")


class LiveCluster:
    """An async context manager that starts the nodes on entry, without waiting for readiness, and cleans up on exit.

    The workers wait for `start_workers`.
    """

    def __init__(
        self, root: Path, plan: LivePlan, *, monotonic: Callable[[], float], progress: Callable[[str], None]
    ) -> None:
        self.root = root
        self.next_build = {"PYTHONPATH": str(plan.upgrade_to)} if plan.upgrade_to else {}
        """The environment variables that make Python import the build in `plan.upgrade_to`."""
        self.nodes: dict[str, LiveNode] = {}
        self.workers: dict[str, LiveNode] = {}
        self.task_workers: dict[str, LiveNode] = {}
        """The SDK's workers. They reach the members as the clients do, so partitions do not cut them off."""
        self.replicas: dict[str, Replica] = {}
        self.disks: dict[str, SmallDisk] = {}
        self.clocks = ClockLog()
        self.clock_offsets: dict[str, float] = {}
        self.services = Services()
        self.shared = SharedLog()
        self.errors: list[str] = []
        self.operations: list[Operation] = []
        """Requests of the nemeses that the clients can observe."""
        self.leaders: list[LeaderObserved] = []
        self.samples: list[Sample] = []
        self.transfers = 0
        """Number of successful leadership transfers."""
        self.progress = progress
        self.origin_s = monotonic()
        """The monotonic clock's value at time 0 of the run."""
        self.sink_file = root / "sink.jsonl"
        self.sink_url = ""
        self.node_of_peer: dict[str, str] = {}
        self.secret_file = root / "secret"
        self._names = tuple(f"n{number}" for number in range(1, plan.nodes + 1))
        self._worker_names = tuple(f"w{number}" for number in range(1, plan.workers + 1))
        self._plan = plan
        self._monotonic = monotonic
        self._network: BridgedNetwork | None = None
        self._statuses: dict[str, Mapping[str, Any] | None] = {}
        self._leader_of_term: dict[int, str] = {}
        self._expected_exits: list[tuple[str, float, float]] = []
        self._exits_seen: dict[str, int] = {}
        self._stack = AsyncExitStack()
        self._session: aiohttp.ClientSession | None = None

    def secret_file_of(self, name: str) -> Path:
        """Return a node's own copy of `secret_file`."""
        return self.root / f"{name}.secret"

    def sync_delay_file(self, name: str) -> Path:
        return self.root / f"{name}.sync-delay"

    def token_file_of(self, worker: str) -> Path:
        return self.root / f"{worker}.token"

    @property
    def processes(self) -> dict[str, LiveNode]:
        """The members and the workers."""
        return self.nodes | self.workers

    def now(self) -> float:
        return self._monotonic() - self.origin_s

    async def __aenter__(self) -> LiveCluster:
        try:
            await self._open()
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(self, *failure: object) -> None:
        await self._stack.aclose()

    async def _open(self) -> None:
        if CLOCK_KINDS.keys() & self._plan.nemeses:
            self._stack.callback(delete_stale_faketime_files)
        places = await self._places()
        for name, place in places.items():
            if {"disk-full", "power-cut"}.intersection(self._plan.nemeses):
                self.disks[name] = SmallDisk(self.root / f"{name}.img", place.data_dir)
                self._stack.push_async_callback(self.disks[name].close)
                await self.disks[name].open()
        ensure_secret(self.secret_file)
        for name in places:
            shutil.copy(self.secret_file, self.secret_file_of(name))
        await self._start_sink()
        self._stack.push_async_callback(self.services.close)
        if "s3-down" in self._plan.nemeses:
            self.services.start_s3(self.root, self.network.addresses[S3], self._namespace_setter(S3))
        for place in places.values():
            self._add_node(place, places.values())
        for name in self._worker_names:
            self._add_worker(name)
        self._session = await self._stack.enter_async_context(open_session())
        for watch in (self._watch_logs, self._watch_leaders, self._watch_processes):
            watcher = asyncio.create_task(watch())
            watcher.add_done_callback(self._watcher_ended)
            self._stack.push_async_callback(_cancel, watcher)
        for node in self.nodes.values():
            node.up()

    async def _places(self) -> dict[str, NodePlace]:
        if not self._plan.isolated:
            block = PortBlock(2 * len(self._names) + 1)
            self._stack.callback(block.release)
            self.sink_url = f"http://127.0.0.1:{block.ports[0]}"
            return loopback_places(self.root, self._names, block.ports[1:])
        self._network = BridgedNetwork((*self._names, *self._worker_names, SINK, S3), self.root / "hosts")
        self._stack.push_async_callback(self._network.close)
        await self._network.open()
        hosts = self._network.addresses
        self.node_of_peer = {hosts[name]: name for name in (*self._names, *self._worker_names)}
        self.sink_url = f"http://{hosts[SINK]}:{SINK_PORT}"
        return {
            name: NodePlace(
                root=self.root, name=name, http=f"{hosts[name]}:{HTTP_PORT}", raft=f"{name_of(name)}:{RAFT_PORT}"
            )
            for name in self._names
        }

    @property
    def pinned_node(self) -> str:
        """The only member that has PINNED_TAGS."""
        return self._names[-1]

    def _add_node(self, place: NodePlace, peers: Iterable[NodePlace]) -> None:
        name = place.name
        listener = replace(place, raft=f"0.0.0.0:{RAFT_PORT}") if self._plan.isolated else place
        command = [*self._plan.program, *listener.serve_arguments(peers, self.secret_file_of(name)), *NODE_FLAGS]
        if "block-log" in self._plan.nemeses:
            command = self.services.with_log_reader(place, command)
        command += self.services.s3_flags
        if name == self.pinned_node:
            command += [f"--tag={tag}={value}" for tag, value in PINNED_TAGS.items()]
        environment, enter = {**S3_ENVIRONMENT, **self._environment(name)}, self._namespace_setter(name)
        if SYNC_KINDS.intersection(self._plan.nemeses):
            command = [*slow_syncs.WRAPPER, *command]
            environment = {**environment, slow_syncs.DELAY_FILE_VARIABLE: str(self.sync_delay_file(name))}
        node = LiveNode(place, [*command, "--bootstrap"], environment=environment, enter=enter, now=self.now)
        self.nodes[name] = node
        self.replicas[name] = Replica(name, place.data_dir)
        self._stack.callback(self.replicas[name].close)
        self._stack.push_async_callback(node.close)

    def _add_worker(self, name: str) -> None:
        place, members = NodePlace(root=self.root, name=name), [node.place for node in self.nodes.values()]
        command = [*self._plan.program, *place.worker_arguments(members, self.token_file_of(name)), *WORKER_FLAGS]
        self.workers[name] = LiveNode(place, command, environment={}, enter=self._namespace_setter(name), now=self.now)
        self._stack.push_async_callback(self.workers[name].close)

    def _namespace_setter(self, name: str) -> Callable[[], None] | None:
        return None if self._network is None else self._network.namespace_setter(name)

    def _environment(self, name: str) -> Mapping[str, str]:
        library = libfaketime()
        if not CLOCK_KINDS.keys() & self._plan.nemeses or library is None:
            return {}
        self.set_clock(name, 0.0)
        return faketime_environment(library, self._clock_file(name))

    async def _start_sink(self) -> None:
        host, port = self.sink_url.removeprefix("http://").split(":")
        process = NodeProcess(NodePlace(root=self.root, name=SINK), enter=self._namespace_setter(SINK))
        self._stack.push_async_callback(process.close)
        process.start(module_command(sink.__name__, host, port, str(self.sink_file), str(self._plan.seed)))
        async with asyncio.timeout(SINK_START_S):
            while not await _listens(host, int(port)):  # noqa: ASYNC110  (no event to wait for)
                await asyncio.sleep(POLL_EVERY_S)

    async def log_in(self) -> aiohttp.ClientSession:
        """Return an HTTP session with an admin token. A node must be ready. Raises LoginFailed."""
        assert self._session is not None
        await log_in(self._session, next(iter(self.nodes.values())).place.url, self.secret_file)
        return self._session

    async def start_workers(self) -> None:
        """Give each worker a token, start it, and wait for its session. Raises TimeoutError."""
        rng = random.Random(0)
        try:
            for worker in self.workers.values():
                await self.issue_token(worker, rng)
                worker.up()
            if self.workers and not self._plan.hostile:
                await self._start_task_workers(rng)
        except FaultFailed as error:
            raise TimeoutError(f"the workers could not be started: {error}") from None
        if not await self.wait_workers():
            raise TimeoutError(f"the workers did not become ready within {READY_S:g} s; check their logs")

    async def _start_task_workers(self, rng: random.Random) -> None:
        created = await self.retry_request(rng, "POST", "/v1/tokens", {"role": "editor", "team": "default"})
        urls = [node.place.url for node in self.nodes.values()]
        sdk_path = str(Path(horae_sdk.__file__).parents[1])  # The server's wheel does not put its copy on the path.
        for name in TASK_WORKERS:
            urls = [*urls[1:], urls[0]]
            environment = {
                "HORAE_URL": ",".join(urls),
                "HORAE_TOKEN": created["token"],
                "no_proxy": "*",
                "PYTHONPATH": os.pathsep.join(filter(None, (sdk_path, os.environ.get("PYTHONPATH")))),
                application.SINK_VARIABLE: self.sink_url.removeprefix("http://"),
            }
            place, command = NodePlace(root=self.root, name=name), module_command("horae_sdk", *TASK_WORKER_ARGUMENTS)
            self.task_workers[name] = worker = LiveNode(
                place, command, environment=environment, enter=None, now=self.now
            )
            self._stack.push_async_callback(worker.close)
            worker.up()

    async def issue_token(self, worker: LiveNode, rng: random.Random) -> None:
        """Create the token of a worker's next start. Raises FaultFailed."""
        created = await self.retry_request(rng, "POST", "/v1/tokens", {"role": "worker"})
        path = self.token_file_of(worker.name)
        path.touch(mode=0o600)
        path.write_text(created["token"])

    # Operations for nemeses.

    @property
    def network(self) -> BridgedNetwork:
        """The namespaces and their links, which only an isolated cluster has."""
        assert self._network is not None
        return self._network

    def set_clock(self, name: str, offset_s: float) -> None:
        """Set the wall clock offset of both processes of a node. It takes effect within a second."""
        write_offset(self._clock_file(name), offset_s)
        self.clocks.observe(self.now(), name, {offset_s})
        self.clock_offsets.pop(name, None)
        if offset_s:
            self.clock_offsets[name] = offset_s

    def wipe(self, name: str) -> None:
        """Empty the data directory of a stopped node."""
        self.replicas[name].close()
        for entry in self.nodes[name].place.data_dir.iterdir():
            shutil.rmtree(entry) if entry.is_dir() else entry.unlink()

    def expect_exit(self, name: str, seconds: float) -> None:
        """Do not report an exit of this node during the next `seconds`, not counting the time it is paused."""
        self._expected_exits.append((name, self.now(), seconds))

    def failed(self, error: BaseException | None) -> None:
        """Record an error in the harness itself, which fails the run."""
        self.errors.append(f"the harness failed: {type(error).__name__}: {error}")

    def _watcher_ended(self, watcher: asyncio.Task[None]) -> None:
        if not watcher.cancelled():
            self.failed(watcher.exception())

    # Monitoring.

    @property
    def leader(self) -> str | None:
        return self.leaders[-1].node if self.leaders else None

    @property
    def agrees_on_leader(self) -> bool:
        """True if all nodes respond and report the same leader."""
        named = {None if status is None else status["leader"] for status in self._statuses.values()}
        return len(self._statuses) == len(self.nodes) and len(named) == 1 and None not in named

    async def cluster_ids(self) -> set[str]:
        """Return the cluster IDs of the nodes that respond. This needs no token, which another cluster would reject."""
        assert self._session is not None
        found = set()
        for node in self.nodes.values():
            with suppress(aiohttp.ClientError, TimeoutError):
                async with (
                    asyncio.timeout(STATUS_TIMEOUT_S),
                    self._session.get(f"{node.place.url}/healthz") as response,
                ):
                    found.add(response.headers.get(CLUSTER_ID_HEADER, ""))
        return found - {""}

    def applied(self, name: str) -> int:
        """Return the applied index on the node's disk, or 0 if it has no state."""
        reader = self.replicas[name].state()
        if reader is None:
            return 0
        with reader.read_view() as view:
            return view.applied_index()

    def applied_max(self) -> int:
        return max(self.applied(name) for name in self.nodes)

    def archive(self, name: str) -> ArchiveFolder:
        return ArchiveFolder(self.nodes[name].place.data_dir / FOLDER_NAME)

    async def wait_archive(self, name: str, timeout_s: float) -> bool:
        """Wait until a node has every history file that its state lists. Returns False on timeout."""

        async def has_all() -> bool:
            reader = self.replicas[name].state()
            if reader is None:
                return False
            with reader.read_view() as view:
                return not missing_files(view, self.archive(name))

        return await self._until(has_all, timeout_s)

    def poll_logs(self) -> None:
        """Read the newly committed entries of every node."""
        for replica in self.replicas.values():
            replica.poll(self.shared, self.now())

    async def wait_ready(self, timeout_s: float) -> bool:
        """Wait until /readyz succeeds on every node. Returns False on timeout."""
        return await self._until(lambda: self._all_succeed("/readyz"), timeout_s)

    async def wait_responding(self, timeout_s: float) -> bool:
        """Wait until /healthz succeeds on every node. Returns False on timeout."""
        return await self._until(lambda: self._all_succeed("/healthz"), timeout_s)

    async def wait_workers(self) -> bool:
        """Wait until every worker gets runs. Returns False on timeout."""
        rng, until_s = random.Random(0), self.now() + READY_S
        with suppress(FaultFailed):
            while self.workers and self.now() < until_s:
                if (await self.retry_request(rng, "GET", "/v1/cluster"))["workers"]["available"] == len(self.workers):
                    return True
                await asyncio.sleep(RETRY_S)
        return not self.workers

    async def wait_applied(self, name: str, index: int, timeout_s: float) -> bool:
        async def there() -> bool:
            return self.applied(name) >= index

        return await self._until(there, timeout_s)

    async def wait_newest_version(self, timeout_s: float) -> bool:
        """Wait until every node reports the newest cluster version that any node supports. Returns False on timeout."""

        async def there() -> bool:
            statuses = [status for status in self._statuses.values() if status is not None]
            supported = [node["cluster_version_max"] or 0 for status in statuses for node in status["nodes"]]
            return [status["cluster_version"] for status in statuses] == [max(supported, default=0)] * len(self.nodes)

        return await self._until(there, timeout_s)

    async def _until(self, holds: Callable[[], Any], timeout_s: float) -> bool:
        deadline_s = self.now() + timeout_s
        while not await holds():
            if self.now() > deadline_s:
                return False
            await asyncio.sleep(POLL_EVERY_S)
        return True

    async def _all_succeed(self, path: str) -> bool:
        responses = await asyncio.gather(*(self._get(name, path) for name in self.nodes))
        return None not in responses

    async def _get(self, name: str, path: str) -> Mapping[str, Any] | None:
        status: Mapping[str, Any] | None = await self.http(name).try_request("GET", path, timeout_s=STATUS_TIMEOUT_S)
        return status

    def http(self, name: str) -> NodeHttp:
        """Return an administrator's client for a node."""
        assert self._session is not None
        return NodeHttp(self._session, self.nodes[name].place.url)

    async def admin_request(self, name: str, method: str, path: str, body: dict[str, str] | None = None) -> bool:
        """Send an administrative request to a node and return True if it succeeded."""
        return await self.http(name).try_request(method, path, body, timeout_s=ADMIN_TIMEOUT_S) is not None

    async def retry_request(
        self, rng: random.Random, method: str, path: str, body: dict[str, str] | None = None
    ) -> Any:
        """Repeat a request through random members until it succeeds, and return the response. Raises FaultFailed.

        Each try gets a new `name` in its body, because an earlier one may have been applied.
        """
        until_s = self.now() + READY_S
        while self.now() < until_s:
            named = body and body | {"name": f"worker {self.now():.6f}"}
            with suppress(HoraeError, NodeUnreachable, TimeoutError):
                async with asyncio.timeout(TRY_TIMEOUT_S):
                    return (await self.http(rng.choice(list(self.nodes))).request(method, path, body=named))[0]
            await asyncio.sleep(RETRY_S)
        raise FaultFailed(f"{method} {path} did not succeed within {READY_S:g} s")

    async def _watch_logs(self) -> None:
        while True:
            self.poll_logs()
            await asyncio.sleep(LOG_POLL_S)

    async def _watch_leaders(self) -> None:
        while True:
            names = list(self.nodes)
            responses = await asyncio.gather(*(self._get(name, "/v1/cluster?consistency=local") for name in names))
            self._statuses = dict(zip(names, responses, strict=True))
            self._record_leader([response for response in responses if response is not None])
            await asyncio.sleep(STATUS_EVERY_S)

    def _record_leader(self, responses: Sequence[Mapping[str, Any]]) -> None:
        for response in responses:
            leader, term = response["leader"], response["term"]
            if leader is not None and self._leader_of_term.setdefault(term, leader) != leader:
                self.errors.append(
                    f"{response['node']} reports leader {leader} in term {term}, not {self._leader_of_term[term]}"
                )
        term = max((response["term"] for response in responses), default=0)
        named = [response["leader"] for response in responses if response["term"] == term]
        known = max(set(named), key=named.count, default=None)
        leader = known if named.count(known) * 2 > len(self.nodes) else None
        if not self.leaders or (self.leaders[-1].node, self.leaders[-1].term) != (leader, term):
            self.leaders.append(LeaderObserved(at_s=self.now(), node=leader, term=term))

    def sample(self) -> None:
        """Add the current resource usage of every process to `samples`."""
        for node in self.processes.values():
            self.samples += node.samples()

    async def _watch_processes(self) -> None:
        while True:
            self.sample()
            for _ in range(round(SAMPLE_EVERY_S / STATUS_EVERY_S)):
                await asyncio.sleep(STATUS_EVERY_S)
                self.check_exits()

    def check_exits(self) -> None:
        """Report each new node exit that no injected fault explains."""
        for name, node in (self.processes | self.task_workers).items():
            for end in node.exits[self._exits_seen.get(name, 0) :]:
                if end.code not in (0, -9) and not self._is_expected(node, end):
                    self.errors.append(
                        f"{name} exited unexpectedly with code {end.code} at {end.at_s:.1f} s; see its log"
                    )
            self._exits_seen[name] = len(node.exits)

    def _is_expected(self, node: LiveNode, end: Exit) -> bool:
        return any(
            name == end.node and from_s <= end.at_s <= from_s + seconds + node.paused_s(from_s, end.at_s)
            for name, from_s, seconds in self._expected_exits
        )

    def _clock_file(self, name: str) -> Path:
        return self.root / f"{name}.clock"


async def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait([task])


async def _listens(host: str, port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection(host, port)
    except OSError:
        return False
    writer.close()
    return True
