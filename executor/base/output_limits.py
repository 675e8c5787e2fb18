"""How much of an attempt's output is kept: its start (the head) and its end (the tail)."""

from weakref import WeakKeyDictionary

MIB = 1024 * 1024
ATTEMPT_LOG_MIB_DEFAULT = 10
ATTEMPT_LOG_MIB_MAX = 25
"""Upper limit of --attempt-log-mib. A log is one response, which must fit in a team's share of a node's memory."""
TAIL_BYTES_MAX = 256 * 1024
"""Bytes kept from the end of the output, which usually explains a failure. About 3,000 lines."""
OWN_HEAD_BYTES = 768 * 1024
"""Bytes of its head that every attempt may hold in memory."""
SHARED_HEAD_BYTES = 128 * MIB
"""Memory for what exceeds OWN_HEAD_BYTES, for all attempts of a process together."""


class OutputLimits:
    """The limits on the heads of the attempts in one process. A head that reaches one of them ends there."""

    def __init__(self, attempt_log_mib: int = ATTEMPT_LOG_MIB_DEFAULT) -> None:
        self.head_bytes_max = attempt_log_mib * MIB - TAIL_BYTES_MAX
        self._large: WeakKeyDictionary[object, bytearray] = WeakKeyDictionary()
        """The buffers that use shared memory, by owner. The share returns when a buffer shrinks or its owner goes."""

    def fitting_bytes(self, owner: object, buffer: bytearray, size: int) -> int:
        """Return how many of `size` further bytes fit in `buffer`, which is the part of a head that is in memory."""
        if len(buffer) + size <= OWN_HEAD_BYTES:
            return size
        self._large[owner] = buffer
        shared_bytes = sum(max(len(large) - OWN_HEAD_BYTES, 0) for large in self._large.values())
        return min(size, max(OWN_HEAD_BYTES - len(buffer), 0) + SHARED_HEAD_BYTES - shared_bytes)
