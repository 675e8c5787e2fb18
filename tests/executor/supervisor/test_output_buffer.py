"""The memory that the output of a supervisor's or a worker's attempts takes."""

import pytest

from executor.base.output_limits import MIB, SHARED_HEAD_BYTES, OutputLimits
from executor.supervisor.output_buffer import OutputBuffer


def filled(limits: OutputLimits) -> OutputBuffer:
    buffer = OutputBuffer(lambda: None, limits)
    for _ in range(11):
        buffer.write(bytes(MIB))
    return buffer


@pytest.mark.slow
def test_attempts_share_the_memory_beyond_their_first_mib() -> None:
    limits = OutputLimits()
    buffers = [filled(limits) for _ in range(20)]
    assert (buffers[0].retained_bytes, buffers[-1].retained_bytes) == (10 * MIB, MIB)
    assert sum(buffer.retained_bytes for buffer in buffers) == 20 * MIB + SHARED_HEAD_BYTES
    del buffers[0]
    buffers[-1].write(b"not part of the head, which has ended")
    assert (buffers[-1].retained_bytes, filled(limits).retained_bytes) == (MIB, 10 * MIB)
