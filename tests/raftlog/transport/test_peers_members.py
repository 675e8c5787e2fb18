"""Links follow the members, and two nodes find each other if either knows where the other is."""

from __future__ import annotations

from raftlog.base.addresses import Address
from raftlog.transport.link import DEFERENCE_S
from tests.raftlog.transport.test_peers import net
from tests.support.raftlog.peer_net import Net

__all__ = ["net"]

NOWHERE = Address("127.0.0.1", 1)


def test_who_is_not_called_calls_after_a_while(net: Net) -> None:
    known = net.start("n1", {})
    net.start("n4", {"n1": net.address("n1")})
    net.settle()
    assert known.connected() == []
    net.clock.now_s += DEFERENCE_S
    net.run_until(lambda: known.connected() == ["n4"])


def test_who_is_looked_for_in_the_wrong_place_is_let_in(net: Net) -> None:
    looking = net.start("n1", {"n2": NOWHERE})
    net.start("n2", {"n1": net.address("n1")})
    net.run_until(lambda: looking.connected() == ["n2"], move_clock=True)


def test_the_logs_address_is_tried_beside_the_one_that_was_given(net: Net) -> None:
    net.start("n2", {})
    looking = net.start("n1", {"n2": NOWHERE})
    looking.reach({"n2": str(net.address("n2"))})
    net.run_until(lambda: looking.connected() == ["n2"], move_clock=True)


def test_who_is_removed_stays_connected_and_is_not_called_again(net: Net) -> None:
    dialer, acceptor = net.pair()
    net.run_until(lambda: dialer.connected() == ["n2"])
    dialer.reach({})
    net.settle()
    assert dialer.connected() == ["n2"]
    acceptor.stand_aside(True)
    net.run_until(lambda: net.nodes["n1"].told[-1][0] == "lost")
    assert dialer.next_turn_s() == float("inf")
