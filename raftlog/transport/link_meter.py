"""Measure a link's packet loss and round trip with the kernel's TCP counters.

The kernel acknowledges segments itself, so a process that is slow or stopped changes neither measurement.
"""

import socket
import struct
from collections import deque
from typing import NamedTuple

from raftlog.base.interface import LinkQuality

SAMPLE_EVERY_S = 1.0
WINDOW_S = 25.0
LOSSY_SHARE, RECOVERED_SHARE = 0.05, 0.02
"""Parts of the segments that are lost when a link begins to count as lossy, and when that ends."""
LOSSY_SAMPLES_MIN = 4
"""Samples with a loss before it counts. One burst or one short interruption is no lasting fault."""

# From `struct tcp_info` in linux/tcp.h: tcpi_rtt, tcpi_total_retrans, tcpi_bytes_acked, tcpi_data_segs_out and
# tcpi_dsack_dups.
_TCP_INFO = struct.Struct("=68xI28xI16xQ28xI56xI")
_COUNTER_RANGE = 2**32


class TcpCounters(NamedTuple):
    """The round trip of a connection, and its totals since it was opened."""

    round_trip_us: int = 0
    resent: int = 0
    acknowledged_bytes: int = 0
    sent: int = 0
    """Segments with data, including those that were resent."""
    duplicates: int = 0
    """Resent segments that the peer had received already."""


def read_counters(sock: socket.socket) -> TcpCounters | None:
    """Return the counters of a socket, or None if the kernel does not keep them."""
    try:
        return TcpCounters(*_TCP_INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)))
    except OSError, struct.error:
        return None


class _Sample(NamedTuple):
    at_s: float
    sent: int
    lost: int


class LinkMeter:
    """The recent quality of the link to one peer, across its connections."""

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque()
        self._last = TcpCounters()
        self._is_lossy = False

    def on_connected(self) -> None:
        """Note that the counters of a new connection start at zero."""
        self._last = TcpCounters()

    def measure(self, counters: TcpCounters | None, now_s: float) -> LinkQuality:
        """Add a reading, which is None without a connection, and return the quality."""
        # A peer that acknowledges nothing is down or cut off, which is another fault than loss.
        if counters is not None and counters.acknowledged_bytes > self._last.acknowledged_bytes:
            self._add(counters, now_s)
        while self._samples and self._samples[0].at_s <= now_s - WINDOW_S:
            self._samples.popleft()
        sent = sum(sample.sent for sample in self._samples)
        share = sum(sample.lost for sample in self._samples) / max(sent, 1)
        if self._is_lossy:
            self._is_lossy = share >= RECOVERED_SHARE
        else:
            lossy_samples = sum(sample.lost > 0 for sample in self._samples)
            self._is_lossy = share >= LOSSY_SHARE and lossy_samples >= LOSSY_SAMPLES_MIN
        round_trip_s = 0.0 if counters is None else counters.round_trip_us / 1e6
        return LinkQuality(loss=share if self._is_lossy else 0.0, round_trip_s=round_trip_s)

    def _add(self, counters: TcpCounters, now_s: float) -> None:
        last, self._last = self._last, counters
        sent = (counters.sent - last.sent) % _COUNTER_RANGE
        resent = (counters.resent - last.resent) % _COUNTER_RANGE
        duplicates = (counters.duplicates - last.duplicates) % _COUNTER_RANGE
        self._samples.append(_Sample(now_s, sent, resent - duplicates))
