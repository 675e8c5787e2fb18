"""Stateless workers that are connected to an in-process node through queues."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from node.base.config import NodeConfig
from node.base.keyring import Keyring, KeyStore
from node.base.worker_protocol import ChannelClosed
from node.service.tokens import TokenCreated, TokenRequest
from node.worker.link import Connect
from node.worker.worker import Worker
from statemachine.model.records import Run
from statemachine.model.targets import HttpTarget
from tests.support.node.fixtures import CONFIG, WAIT_S, LiveNode, open_node
from tests.support.node.jobs import job_request

TAGS = {"pool": "test"}


class QueueChannel:
    """One end of a connection. `received` keeps every frame that it has read."""

    def __init__(self) -> None:
        self.peer = self
        self.is_closed = False
        self.is_backlogged = False
        self.backlog_s = 0.0
        """Time for which the next frame waits before it is read, as it does in a busy member's time slices."""
        self.read_s = 0.0
        """Time that reading each frame takes."""
        self.latency_s = 0.0
        """Time that each frame takes to arrive. Lowering it can reorder frames."""
        self.is_muted = False
        """Drop the frames that arrive."""
        self.received: list[bytes] = []
        self._frames: asyncio.Queue[bytes | None] = asyncio.Queue()

    @classmethod
    def pair(cls) -> tuple[QueueChannel, QueueChannel]:
        near, far = cls(), cls()
        near.peer, far.peer = far, near
        return near, far

    async def send(self, frame: bytes) -> None:
        if self.is_closed:
            raise ChannelClosed
        if self.peer.is_muted:
            return
        if self.peer.latency_s:
            asyncio.get_running_loop().call_later(self.peer.latency_s, self.peer._frames.put_nowait, frame)
        else:
            self.peer._frames.put_nowait(frame)

    async def receive(self) -> bytes:
        if (self.is_closed and self._frames.empty()) or (frame := await self._frames.get()) is None:
            raise ChannelClosed
        if self.backlog_s:
            self.is_backlogged = True
            await asyncio.sleep(self.backlog_s)
            self.is_backlogged, self.backlog_s = False, 0.0
        if self.read_s:
            await asyncio.sleep(self.read_s)
        self.received.append(frame)
        return frame

    def close(self) -> None:
        for end in (self, self.peer):
            end.is_closed = True
            end._frames.put_nowait(None)


class HeldTarget:
    """An executor that writes `output`, waits for `done`, writes " end" and succeeds."""

    def __init__(self) -> None:
        self.assignments: list[Assignment] = []
        self.output = b"start"
        self.done = asyncio.Event()

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        self.assignments.append(assignment)
        output.write(self.output)
        await self.done.wait()
        output.write(b" end")
        return Outcome(kind=OutcomeKind.SUCCEEDED, status=200)

    async def close(self) -> None:
        """Do nothing."""


class Member:
    """A running node, a worker token for the jobs of `create_job`, and the workers' ends of all connections."""

    def __init__(self, live: LiveNode, created: TokenCreated) -> None:
        self.live = live
        self.api = live.service
        self.token, self.token_id = created.text, created.token.token_id
        self.target = HeldTarget()
        self.channels: list[QueueChannel] = []
        self.tasks: list[asyncio.Task[None]] = []

    def connect(self, token_id: str | None = None) -> QueueChannel:
        near, far = QueueChannel.pair()
        self.channels.append(near)
        self.tasks.append(asyncio.create_task(self.api.workers.serve(far, token_id or self.token_id)))
        return near

    async def start_worker(self, node: str = "w1", connect: Connect | None = None) -> tuple[Worker, asyncio.Task[None]]:
        async def connect_queue(address: str) -> QueueChannel:
            return self.connect()

        worker = Worker(
            config=NodeConfig(node=node, http="", raft="", shutdown_timeout_s=0),
            addresses=["n1"],
            connect=connect or connect_queue,
            executors={"http": self.target},
            clock=self.live.clock,
            random=lambda: 0.0,
            version="0",
        )
        self.tasks.append(task := asyncio.create_task(worker.run()))
        await eventually(worker.runner.may_start)
        return worker, task

    async def create_job(self, name: str = "a", *, url: str = "http://example.com/", **fields: Any) -> str:
        return (await self.api.jobs.create(job_request(name, target=HttpTarget(url=url), run_on=TAGS, **fields))).job_id

    async def start_run(self, **fields: Any) -> Run:
        """Run a new job, and wait until a worker has started it."""
        run = await self.api.jobs.run_now(await self.create_job(**fields))
        await eventually(lambda: self.target.assignments)
        return run


@asynccontextmanager
async def open_member(directory: Path) -> AsyncIterator[Member]:
    config = replace(CONFIG, keys=KeyStore(Keyring.of_secret(b"the cluster secret of this test")))
    async with open_node(directory, config) as live:
        running = asyncio.create_task(live.node.runtime.run())
        await live.wait_for_session()
        created = await live.service.tokens.create(TokenRequest(name="workers", role="worker", tags=TAGS))
        member = Member(live, created)
        yield member
        for task in member.tasks:
            task.cancel()
        await asyncio.gather(*member.tasks, return_exceptions=True)
        live.node.runtime.stop()
        await running


async def eventually(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(WAIT_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.005)
