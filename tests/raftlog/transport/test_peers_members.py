"""Connections follow the membership, and two nodes connect if either knows the other's address."""

from raftlog.base.addresses import Address
from raftlog.transport.link import PASSIVE_DIAL_DELAY_S
from tests.support.raftlog.peer_net import Net

NOWHERE = Address("127.0.0.1", 1)


def test_passive_side_dials_after_a_delay(net: Net) -> None:
    known = net.start("n1", {})
    net.start("n4", {"n1": net.address("n1")})
    net.settle()
    assert known.connected() == []
    net.clock.now_s += PASSIVE_DIAL_DELAY_S
    net.run_until(lambda: known.connected() == ["n4"])


def test_peer_with_a_wrong_configured_address_can_connect(net: Net) -> None:
    dialing = net.start("n1", {"n2": NOWHERE})
    net.start("n2", {"n1": net.address("n1")})
    net.run_until(lambda: dialing.connected() == ["n2"], move_clock=True)


def test_address_from_the_log_is_tried_as_well(net: Net) -> None:
    net.start("n2", {})
    dialing = net.start("n1", {"n2": NOWHERE})
    dialing.reach({"n2": str(net.address("n2"))})
    net.run_until(lambda: dialing.connected() == ["n2"], move_clock=True)


def test_removed_member_stays_connected_but_is_not_redialled(net: Net) -> None:
    dialer, acceptor = net.pair()
    net.run_until(lambda: dialer.connected() == ["n2"])
    dialer.reach({})
    net.settle()
    assert dialer.connected() == ["n2"]
    acceptor.set_isolated(True)
    net.run_until(lambda: net.nodes["n1"].events[-1][0] == "lost")
    assert dialer.next_turn_s() == float("inf")
