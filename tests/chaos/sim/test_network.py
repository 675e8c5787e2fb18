"""Latency and bandwidth limits in the simulated network."""

import random
from dataclasses import replace
from statistics import mean

import pytest

from chaos.sim.environment.network import Network
from chaos.sim.environment.virtual_loop import VirtualLoop
from chaos.sim.plan import Plan
from raftlog.base.messages import Message, ProposeResult


class Receiver:
    """An Endpoint that records arrivals."""

    incarnation = 1

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self.arrivals: list[tuple[float, int]] = []

    def connected(self, peer: str) -> int:
        return 1

    def disconnected(self, peer: str, number: int) -> None: ...

    def deliver(self, source: str, number: int, message: Message) -> None:
        self.arrivals.append((self._loop.time(), message.seq))


def test_queued_messages_arrive_in_order_when_a_bandwidth_limit_ends() -> None:
    loop = VirtualLoop()  # type: ignore[abstract]  # no sockets, signals or child processes
    plan = Plan.draw(1, nodes=3, steps=0, faults=("narrow",))
    network = Network(loop, plan, random.Random("network 1"), lambda *facts: None)
    receiver = Receiver(loop)
    network.endpoints |= {"n1": Receiver(loop), "n2": receiver}
    network.up("n1")
    loop.run_until(1.0)
    network.throttle_links({("n1", "n2")}, 2000.0, 3.0)
    messages = [ProposeResult(incarnation=1, seq=number, replies=[b"x" * 1000]) for number in range(101)]
    network.send("n1", [("n2", message) for message in messages[:100]])
    loop.run_until(3.9)
    slow = [number for _, number in receiver.arrivals]
    assert 4 <= len(slow) <= 6
    loop.run_until(4.1 + plan.delay_tail_s)
    network.send("n1", [("n2", messages[100])])
    loop.run_until(60.0)
    assert [number for _, number in receiver.arrivals] == list(range(101))
    assert receiver.arrivals[99][0] == pytest.approx(4.0, abs=0.01)


@pytest.mark.parametrize(("is_healed", "from_s", "to_s"), [(False, 0.16, 0.3), (True, 0.079, 0.081)])
def test_healing_leaves_a_busy_link_with_the_latency_of_the_plan(is_healed: bool, from_s: float, to_s: float) -> None:
    loop = VirtualLoop()  # type: ignore[abstract]
    plan = replace(Plan.draw(1, nodes=3, steps=0, faults=("narrow",)), delay_s=0.08, delay_tail_s=0.0)
    network = Network(loop, plan, random.Random("network 1"), lambda *facts: None)
    receiver = Receiver(loop)
    network.endpoints |= {"n1": Receiver(loop), "n2": receiver}
    network.up("n1")
    if is_healed:
        network.heal()
    for sent_ms in range(2000, 7000, 10):
        loop.run_until(sent_ms / 1000)
        network.send("n1", [("n2", ProposeResult(incarnation=1, seq=sent_ms, replies=[]))])
    loop.run_until(10.0)
    assert from_s < mean(at_s - sent_ms / 1000 for at_s, sent_ms in receiver.arrivals) < to_s
