"""Classify unexpected exceptions: a local error stops one node, and any other is a bug that must be contained."""

from collections.abc import Iterator
from contextlib import contextmanager

import lmdb

from statemachine.model.cluster_version import UnsupportedVersion
from statemachine.protocol.codec import Undecodable


class CorruptState(lmdb.CorruptedError):
    """This node's copy of the state is damaged, or has diverged from the other replicas. Never quotes a value."""


def is_local_error(error: BaseException) -> bool:
    """Return whether the error comes from this machine (I/O, memory, corruption), so other replicas may not see it."""
    if isinstance(error, lmdb.BadValsizeError):  # an empty or oversized key fails on every replica
        return False
    return isinstance(error, lmdb.Error | OSError | MemoryError | SystemError | UnsupportedVersion | Undecodable)


@contextmanager
def best_effort() -> Iterator[None]:
    """Suppress any exception except a local error. Cleaning up a quarantined job may hit the same bug again."""
    try:
        yield
    except Exception as error:
        if is_local_error(error):
            raise
