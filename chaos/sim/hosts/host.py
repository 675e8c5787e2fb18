"""The common parts of simulated nodes and stateless workers: a clock, executors and pausing."""

import random
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

from chaos.sim.environment.network import NO_PROCESS
from chaos.sim.environment.supervisor import ScriptedCommands, Supervisor
from chaos.sim.environment.targets import ScriptedHttp, ScriptedNoop, TargetFaults
from chaos.sim.environment.virtual_loop import Process, VirtualLoop
from chaos.sim.environment.world import KILLED_BY_TARGET, World
from chaos.sim.plan import Plan
from executor.base.interface import Executor

DOWNTIME_S_MAX = 20.0
RESTART_S = 0.2
"""Restart delay after the faults are healed."""
SHUTDOWN_TIMEOUT_S = 5.0
STROBE_S = 0.05
"""Interval between the jumps of a strobing clock."""


class SimulatedClock:
    """A node's wall and monotonic clocks, each with its own offset or drift."""

    def __init__(self, loop: VirtualLoop, epoch_ms: int, *, rate: float, offset_s: float, booted_s: float) -> None:
        self._loop = loop
        self._epoch_ms = epoch_ms
        self.rate = rate
        self._booted_s = booted_s
        self.offset_s = offset_s
        """Seconds by which the wall clock is ahead of true time."""
        self.step_s = 0.0
        """Extra offset that this clock shares with others."""
        self.strobe_s = 0.0
        """Extra offset applied during every other STROBE_S interval."""
        self.frozen_s: float | None = None
        """The true time at which the wall clock stopped, or None."""

    @classmethod
    def draw(cls, loop: VirtualLoop, plan: Plan, rng: random.Random) -> SimulatedClock:
        rate = 1.0 + rng.uniform(-plan.drift, plan.drift)
        offset_s = rng.uniform(-plan.clock_offset_s, plan.clock_offset_s)
        return cls(loop, plan.epoch_ms, rate=rate, offset_s=offset_s, booted_s=rng.uniform(0.0, 1e6))

    def wall_ms(self) -> int:
        now_s = self._loop.now_s if self.frozen_s is None else self.frozen_s
        strobe_s = self.strobe_s if self.strobe_s and int(self._loop.now_s / STROBE_S) % 2 else 0.0
        return self._epoch_ms + int((now_s + self.offset_s + self.step_s + strobe_s) * 1000)

    def offsets_s(self) -> set[float]:
        """Return the offsets from true time between which the wall clock alternates."""
        offset_s = self.offset_s + self.step_s - (0.0 if self.frozen_s is None else self._loop.now_s - self.frozen_s)
        return {offset_s, offset_s + self.strobe_s}

    def command_ms(self) -> int:
        """Return the timestamp for an injected command. A real node would correct a clock that is ahead."""
        return min(self.wall_ms(), self._epoch_ms + int(self._loop.now_s * 1000))

    def monotonic(self) -> float:
        return self._booted_s + self._loop.now_s * self.rate

    boottime = monotonic

    def repair(self) -> None:
        """Reset the wall clock to true time."""
        self.offset_s = self.step_s = self.strobe_s = 0.0
        self.frozen_s = None


class Host(ABC):
    """A machine that executes runs, across all restarts of its processes. `rng` draws the errors of its clock."""

    def __init__(self, name: str, world: World, tags: Mapping[str, str], rng: random.Random) -> None:
        self.name = name
        self.tags = tags
        self.is_removed = False
        """True if the host must never restart."""
        self.clock = SimulatedClock.draw(world.loop, world.plan, rng)
        self.supervisor = Supervisor(name, world.loop, self.clock.boottime, world.recorder, world.rng("commands", name))
        self.target_faults = TargetFaults(self._crash_in_target_call)
        self.dead: list[Process] = []
        self._world = world

    @property
    @abstractmethod
    def processes(self) -> Sequence[Process]:
        """The running processes. There are none while the host is down."""

    @abstractmethod
    def boot(self) -> None:
        """Start the processes, unless they are running or the host was removed."""

    @abstractmethod
    def crash(self, reason: str = "killed", downtime_s: float | None = None) -> None:
        """Kill the processes, losing uncommitted writes. They restart after `downtime_s` (default: random)."""

    def repair(self) -> None:
        """Clear all faults and start the host if it is down."""
        for process in self.processes:
            process.pauses, process.callback_wait_s = 0, 0.0
            self._world.loop.resume(process)
        self.clock.repair()
        self.target_faults.slowdown, self.target_faults.crash_point = 1.0, None
        self.target_faults.connect_fails_after_s = self.target_faults.proxy_answer = None
        self.boot()

    def _executors(self, rng: random.Random) -> dict[str, Executor]:
        recorder = self._world.recorder
        return {
            "http": ScriptedHttp(self.name, self.target_faults, recorder, rng, failing=self._world.plan.failing),
            "command": ScriptedCommands(self.supervisor),
            "noop": ScriptedNoop(self.name, recorder),
        }

    def _kill(self, reason: str) -> None:
        self._world.trace_event("crash", self.name, reason)
        for process in self.processes:
            process.kill()
            self.dead.append(process)

    def _boot_later(self, downtime_s: float | None, rng: random.Random) -> None:
        if downtime_s is None:
            drawn_s = min(rng.expovariate(1 / self._world.plan.downtime_s), DOWNTIME_S_MAX)
            downtime_s = RESTART_S if self._world.is_healed else drawn_s
        self._world.loop.call_later(downtime_s, self.boot, context=NO_PROCESS)

    def _pause(self, which: str, processes: Sequence[Process], seconds: float) -> None:
        self._world.trace_event("pause", self.name, which, round(seconds, 3))
        for process in processes:
            self._world.loop.pause(process)
            self._world.loop.call_later(seconds, self._world.loop.resume, process, context=NO_PROCESS)

    def _crash_in_target_call(self) -> None:
        if not self._world.is_healed:
            self.crash(KILLED_BY_TARGET)
