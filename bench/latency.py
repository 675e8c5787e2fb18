"""The latency benchmark: write latency of an idle cluster, through the leader and through a follower.

The baselines are the two unavoidable costs of a commit: a disk flush and a network round trip.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from bench.harness.api import Api
from bench.harness.benchmark import Environment
from bench.harness.errors import BenchFailed
from bench.harness.stats import Round, percentile
from bench.harness.targets import Target, at_most
from node.base.clock import Clock, rfc3339

WARM_UP = 10
"""Samples discarded while connections open and caches fill."""
PAUSE_S = 0.02
"""Pause between samples, so that commits are not batched."""
BLOCK = bytes(4096)
FAR_MS = 365 * 24 * 3600 * 1000
"""Jobs are scheduled this far ahead, so that they never fire."""
MESSAGE = b"x" * 64


@dataclass(frozen=True, kw_only=True, slots=True)
class Sample:
    """One set of consecutive measurements, in milliseconds."""

    leader_ms: float
    follower_ms: float
    fdatasync_ms: float
    round_trip_ms: float


@dataclass(frozen=True, kw_only=True, slots=True)
class Latency:
    """`writes` sequential creates at each of two nodes."""

    writes: int = 200
    targets: ClassVar[Mapping[str, Target]] = {
        "commit from the leader p50 (ms)": at_most(10),
        "commit from a follower p50 (ms)": at_most(10),
    }

    @property
    def description(self) -> str:
        return f"{self.writes:,} sequential creates each at the leader and at a follower"

    async def measure(self, env: Environment) -> Round:
        async with env.cluster() as (_, api):
            return await self._measure(api, env.clock, env.directory)

    async def _measure(self, api: Api, clock: Clock, directory: Path) -> Round:
        leader, follower = await _leader_and_follower(api)
        samples: list[Sample] = []
        with _disk_probe(directory / "probe") as write, _loopback_probe() as round_trip:
            for number in range(WARM_UP + self.writes):
                sample = Sample(
                    fdatasync_ms=await asyncio.to_thread(_took_ms, clock, write),
                    round_trip_ms=await asyncio.to_thread(_took_ms, clock, round_trip),
                    leader_ms=await _write_ms(api, clock, leader, f"leader-{number}"),
                    follower_ms=await _write_ms(api, clock, follower, f"follower-{number}"),
                )
                samples.append(sample)
                await asyncio.sleep(PAUSE_S)
        if (await _leader_and_follower(api))[0] != leader:
            raise BenchFailed("the leader changed during the measurement")
        return latency_figures(samples[WARM_UP:])


def latency_figures(samples: Sequence[Sample]) -> Round:
    """Compute the latency percentiles and their ratios to the baselines."""
    leader = [sample.leader_ms for sample in samples]
    follower = [sample.follower_ms for sample in samples]
    disk_ms = percentile([sample.fdatasync_ms for sample in samples], 0.5)
    trip_ms = percentile([sample.round_trip_ms for sample in samples], 0.5)
    return {
        "commit from the leader p50 (ms)": percentile(leader, 0.5),
        "commit from the leader p99 (ms)": percentile(leader, 0.99),
        "commit from a follower p50 (ms)": percentile(follower, 0.5),
        "commit from a follower p99 (ms)": percentile(follower, 0.99),
        "fdatasync p50 (ms)": disk_ms,
        "loopback round trip p50 (ms)": trip_ms,
        "leader's p50 / (fdatasync + round trip)": percentile(leader, 0.5) / (disk_ms + trip_ms),
        "follower's p50 / (fdatasync + round trip)": percentile(follower, 0.5) / (disk_ms + trip_ms),
    }


async def _leader_and_follower(api: Api) -> tuple[str, str]:
    view = await api.call("GET", "/v1/cluster")
    followers = sorted(node["node"] for node in view["nodes"] if node["node"] != view["leader"])
    if view["leader"] is None or not followers:
        raise BenchFailed("the cluster needs a leader and a follower")
    return view["leader"], followers[0]


async def _write_ms(api: Api, clock: Clock, node: str, name: str) -> float:
    """Time one create. It is not retried, because that would measure more than one commit."""
    body = {"name": name, "target": {"type": "noop"}, "run_at": rfc3339(clock.wall_ms() + FAR_MS)}
    started = clock.monotonic()
    status, response = await api.once("POST", "/v1/jobs", node=node, json=body)
    took_ms = (clock.monotonic() - started) * 1000
    if status != 201:
        raise BenchFailed(f"node {node} rejected a create with status {status}: {response}")
    return took_ms


def _took_ms(clock: Clock, act: Callable[[], None]) -> float:
    started = clock.monotonic()
    act()
    return (clock.monotonic() - started) * 1000


@contextmanager
def _disk_probe(path: Path) -> Iterator[Callable[[], None]]:
    """Yield a function that appends to a scratch file and flushes it, like the Raft log."""
    with path.open("ab", buffering=0) as file:

        def write() -> None:
            file.write(BLOCK)
            os.fdatasync(file)

        yield write


@contextmanager
def _loopback_probe() -> Iterator[Callable[[], None]]:
    """Yield a function that makes a TCP round trip to an echo thread."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        near = socket.create_connection(server.getsockname())
        far, _ = server.accept()
    for end in (near, far):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def echo() -> None:
        with far:
            while message := far.recv(len(MESSAGE), socket.MSG_WAITALL):
                far.sendall(message)

    def round_trip() -> None:
        near.sendall(MESSAGE)
        near.recv(len(MESSAGE), socket.MSG_WAITALL)

    threading.Thread(target=echo, daemon=True).start()
    with near:
        yield round_trip
