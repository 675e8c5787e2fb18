"""The state that all hosts of a simulation share, and the trace of what happens to them."""

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from hashlib import blake2b
from typing import Any

from chaos.history.events import Outage
from chaos.recording.recorder import RecordingMachine, TruthLog
from chaos.sim.environment.network import Network
from chaos.sim.environment.targets import RecordingReceiver, RecordingTarget
from chaos.sim.environment.virtual_loop import VirtualLoop
from chaos.sim.plan import Plan

KILLED_BY_TARGET = "killed by its target"
FOREVER_S = float("inf")


class World:
    """One simulation's time, network and targets, and the records from which its history is built."""

    def __init__(self, seed: int, plan: Plan) -> None:
        self.seed = seed
        self.plan = plan
        self.members = tuple(f"n{number}" for number in range(1, plan.nodes + 1))
        self.loop = VirtualLoop()  # type: ignore[abstract]  # no sockets, signals or child processes
        self.network = Network(self.loop, plan, self.rng("network"), self.trace_event)
        self.truth = TruthLog(self.loop.time, lambda fact: self.trace_event("applied", fact))
        self.recorder = RecordingTarget(self.loop.time, self.trace_event)
        self.receiver = RecordingReceiver(self.loop.time, self.trace_event)
        self.outages = OutageTracker()
        self.event_counts: Counter[str] = Counter()
        """Number of trace events of each kind."""
        self.healed_s: float | None = None
        """The time at which fault injection ended, or None until then."""
        self._trace = blake2b(digest_size=16)

    @property
    def trace(self) -> str:
        """A hash of all trace events and their times."""
        return self._trace.hexdigest()

    @property
    def is_healed(self) -> bool:
        """True once fault injection has ended."""
        return self.healed_s is not None

    def trace_event(self, *facts: object) -> None:
        """Add an event to the trace. The first value is its kind."""
        self.event_counts[str(facts[0])] += 1
        self.outages.on_event(self.loop.time(), *facts)
        self._trace.update(repr((round(self.loop.time(), 9), facts)).encode())

    def state_machine(self, node: str, environment: Any, charge: Callable[[], None]) -> Any:
        """Return a node's state machine in an LMDB environment. It calls `charge` for each entry that it applies."""
        return RecordingMachine(node, environment, self.truth, charge)

    def rng(self, purpose: str, *labels: object) -> random.Random:
        """Return a new random generator that depends only on the seed and the arguments."""
        return random.Random(" ".join(map(str, (purpose, self.seed, *labels))))


class OutageTracker:
    """Tracker of the periods in which each node was down or paused."""

    def __init__(self) -> None:
        self._ended: list[Outage] = []
        self._down: dict[str, Outage] = {}
        self._paused: list[Outage] = []

    def all(self) -> list[Outage]:
        """Return all outages in order of start. A node that is still down has an infinite `until_s`."""
        outages = [*self._ended, *self._paused, *self._down.values()]
        return sorted(outages, key=lambda outage: (outage.from_s, outage.node))

    def on_event(self, at_s: float, kind: object, *facts: object) -> None:
        match kind, facts:
            case "crash", (str(node), *reasons):
                self._end_pauses(at_s, node)
                outage = Outage(node=node, from_s=at_s, until_s=FOREVER_S, kind="down")
                self._down[node] = replace(outage, is_by_target=KILLED_BY_TARGET in reasons)
            case "boot", (str(node), *_) if node in self._down:
                self._ended.append(replace(self._down.pop(node), until_s=at_s))
            case "pause", (str(node), "both" | "node" | "log" as process, float(seconds)):
                until_s = at_s + seconds
                outage = Outage(node=node, from_s=at_s, until_s=until_s, kind="paused", process=process)
                self._paused.append(outage)
            case "heal", _:
                self._end_pauses(at_s)

    def _end_pauses(self, at_s: float, node: str | None = None) -> None:
        """End the pauses of one node, or of all nodes if `node` is None."""
        for outage in [one for one in self._paused if node in (None, one.node)]:
            self._paused.remove(outage)
            self._ended.append(replace(outage, until_s=min(outage.until_s, at_s)))
