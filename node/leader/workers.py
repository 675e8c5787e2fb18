"""Bounded reads of the stateless workers for the leader: there may be too many to read in one step."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from itertools import islice

from statemachine.model.workers import WorkerSession
from statemachine.queries.read_view import ReadView

SWEEP_STEPS = 4
"""Steps over which the leader reads all workers: a second, so it reads a worker about as often as that renews."""
SLICE_MIN = 128
"""A cluster with up to this many workers is read in every step."""
UPGRADE_WAIT_S = 15 * 60
"""Time for which workers of an older release delay a new cluster version. After that, they are disconnected."""


class WorkerSweep:
    """A cursor that goes round all workers. `on_gone` is called for each worker that has been deleted."""

    def __init__(self, on_gone: Callable[[str], None]) -> None:
        self._on_gone = on_gone
        self._after = ""
        self._last_round: set[str] = set()
        self._this_round: set[str] = set()

    def next_slice(self, view: ReadView) -> Iterator[WorkerSession]:
        """Yield the next workers. If the caller stops early, the next slice continues after the last one yielded."""
        limit = max(SLICE_MIN, math.ceil(view.worker_totals().known / SWEEP_STEPS))
        workers = view.workers(self._after)
        for worker in islice(workers, limit):
            self._after = worker.node
            self._this_round.add(worker.node)
            yield worker
        if next(workers, None) is None:
            for node in self._last_round - self._this_round:
                self._on_gone(node)
            self._after, self._last_round, self._this_round = "", self._this_round, set()


def outdated_workers(view: ReadView, version: int) -> list[str]:
    """Return the live workers whose release does not support a cluster version. This reads all workers."""
    return [worker.node for worker in view.workers() if worker.live and worker.version_max < version]
