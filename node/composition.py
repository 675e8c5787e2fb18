"""Puts the parts of one node together: the runtime that works, and the scheduler that its API talks to."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol

from executor.base.interface import Executor
from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.ulid import UlidSource
from node.leader.notifier import Sender
from node.policy.validation import make_plan
from node.runlogs.store import RunLogs
from node.runtime import Runtime
from node.service.jobs import WriteDependencies, Writes
from node.service.service import Identity, Service
from node.session.clock_skew import ClockSkews, CorrectedClock
from node.state_view import ReaderSource
from node.telemetry.metrics import Metrics
from node.telemetry.state_gauges import read_state_gauges
from node.worker.tracing import AttemptTracer
from raftlog.base.interface import Log
from statemachine.reader import StateReader


class Random(Protocol):
    """Where randomness comes from: random.Random and random.SystemRandom are such."""

    def random(self) -> float: ...

    def randbytes(self, n: int, /) -> bytes: ...


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeDependencies:
    """What a node is put into: everything that a test replaces."""

    log: Log
    reader: StateReader
    executors: Mapping[str, Executor]
    sender: Sender
    """Of notifications."""
    logs: RunLogs
    clock: Clock
    random: Random
    tracer: AttemptTracer | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class Node:
    runtime: Runtime
    service: Service


def compose(
    config: NodeConfig,
    around: NodeDependencies,
    identity: Identity,
    *,
    version: str,
    allow_link_local: bool = False,
) -> Node:
    """A node that does nothing yet: run its runtime."""
    skews = ClockSkews(around.clock, config.node)
    clock = CorrectedClock(around.clock, skews)
    metrics = Metrics(
        state_gauges=lambda: read_state_gauges(around.reader, clock.wall_ms),
        log_status=lambda: around.log.status,
        running=lambda: runtime.worker.attempts.running_by_kind(),
        waiting=lambda: runtime.worker.attempts.waiting,
        executors_up=lambda: runtime.reaper.up_by_kind(),
        skew_s=lambda live: skews.skews_s(live).get(config.node),
        loop_lag_s=lambda: runtime.loop_lag.worst_s,
        run_log_stats=lambda: around.logs.figures,
    )
    runtime = Runtime(
        config=config,
        log=around.log,
        source=ReaderSource(around.reader),
        executors=around.executors,
        sender=around.sender,
        logs=around.logs,
        clock=clock,
        machine_clock=around.clock,
        skews=skews,
        random=around.random.random,
        metrics=metrics,
        make_plan=make_plan,
        version=version,
        tzdata=identity.tzdata,
        tracer=around.tracer,
    )
    return Node(runtime=runtime, service=_service(around, clock, identity, runtime, metrics, allow_link_local))


def _service(
    around: NodeDependencies,
    clock: Clock,
    identity: Identity,
    runtime: Runtime,
    metrics: Metrics,
    allow_link_local: bool,
) -> Service:
    sources = WriteDependencies(
        clock=clock,
        make_id=UlidSource(wall_ms=clock.wall_ms, random_bytes=around.random.randbytes),
        random=around.random.random,
        allow_link_local=allow_link_local,
    )
    return Service(
        identity=identity,
        reader=around.reader,
        probe=runtime.probe,
        make_writes=lambda reads: Writes(log=around.log, reads=reads, sources=sources),
        log=around.log,
        logs=around.logs,
        clock=clock,
        metrics=metrics,
        not_ready=runtime.not_ready,
        rest=runtime.set_draining,
        skews=runtime.skews,
        random_bytes=around.random.randbytes,
    )
