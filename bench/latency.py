"""The latency benchmark: write latency of an idle cluster, through the leader and through a follower.

The baselines are the two unavoidable costs of a commit: a disk flush and a network round trip.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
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
        with Disk(directory / "probe") as disk, Loopback() as loopback:
            for number in range(WARM_UP + self.writes):
                sample = Sample(
                    fdatasync_ms=await asyncio.to_thread(_took_ms, clock, disk.write),
                    round_trip_ms=await asyncio.to_thread(_took_ms, clock, loopback.round_trip),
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


class Disk(AbstractContextManager["Disk"]):
    """A scratch file that is appended to and flushed, like the Raft log."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND)

    def write(self) -> None:
        os.write(self._file, BLOCK)
        os.fdatasync(self._file)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        os.close(self._file)
        self._path.unlink()


class Loopback(AbstractContextManager["Loopback"]):
    """A TCP connection to an echo thread."""

    def __init__(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            self._near = socket.create_connection(server.getsockname())
            self._far, _ = server.accept()
        for item in (self._near, self._far):
            item.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._echo = threading.Thread(target=self._echo_forever, daemon=True)
        self._echo.start()

    def round_trip(self) -> None:
        self._near.sendall(MESSAGE)
        self._near.recv(len(MESSAGE), socket.MSG_WAITALL)

    def _echo_forever(self) -> None:
        while message := self._far.recv(len(MESSAGE), socket.MSG_WAITALL):
            self._far.sendall(message)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._near.close()
        self._echo.join()
        self._far.close()
