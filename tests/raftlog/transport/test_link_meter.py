"""The measurement of packet loss. `horae chaos live --nemesis packet-loss` drops real packets."""

import socket
import time
from collections.abc import Iterable

import pytest

from raftlog.transport.link_meter import WINDOW_S, LinkMeter, TcpCounters, read_counters


class Traffic:
    """A connection that is measured once a second."""

    def __init__(self) -> None:
        self.meter, self.totals, self.now_s = LinkMeter(), TcpCounters(), 0.0

    def loss_after(self, seconds: Iterable[TcpCounters]) -> float:
        loss = 0.0
        for second in seconds:
            self.now_s += 1
            self.totals = TcpCounters(*((old + new) % 2**32 for old, new in zip(self.totals, second, strict=True)))
            loss = self.meter.measure(self.totals, self.now_s).loss
        return loss


def second(resent: int = 0, *, duplicates: int = 0, acknowledged_bytes: int = 1) -> TcpCounters:
    return TcpCounters(sent=100, resent=resent, duplicates=duplicates, acknowledged_bytes=acknowledged_bytes)


@pytest.mark.parametrize(
    ("seconds", "loss"),
    [
        pytest.param([second(20)] * 4, 0.2, id="lasting loss"),
        pytest.param([second(4)] * 20, 0, id="slight loss"),
        pytest.param([second(90)] * 3, 0, id="one burst"),
        pytest.param([second(20, duplicates=20)] * 20, 0, id="late acknowledgements"),
        pytest.param([second(100, acknowledged_bytes=0)] * 20, 0, id="partition"),
        pytest.param([*[second(100, acknowledged_bytes=0)] * 5, second(), second()], 0, id="healed partition"),
        pytest.param([second(20)] * 4 + [second(3)] * 30, 0.03, id="loss that eases"),
        pytest.param([second(20)] * 30 + [second()] * int(WINDOW_S), 0, id="loss that ends"),
        pytest.param([TcpCounters(sent=2**32 - 2700, acknowledged_bytes=1), *[second(20)] * 30], 0.2, id="overflow"),
    ],
)
def test_only_lasting_loss_on_a_working_link_counts(seconds: list[TcpCounters], loss: float) -> None:
    assert Traffic().loss_after(seconds) == pytest.approx(loss)


def test_loss_is_counted_across_connections() -> None:
    traffic = Traffic()
    traffic.loss_after([second(20)] * 3)
    traffic.totals = TcpCounters()
    traffic.meter.on_connected()
    assert traffic.loss_after([second(20)]) == pytest.approx(0.2)


def test_counters_come_from_the_kernel() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        client.sendall(b"x" * 100)
        deadline_s = time.monotonic() + 10
        while (counters := read_counters(client)) and counters.acknowledged_bytes < 100:
            assert time.monotonic() < deadline_s
    assert counters is not None and counters.round_trip_us > 0
    assert (counters.acknowledged_bytes, counters.sent - counters.resent) == (101, 1)  # The SYN counts as a byte.
    assert read_counters(client) is None
