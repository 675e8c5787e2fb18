"""Find stateless workers with a free slot, round robin, with a bounded number of seeks in `free_workers`.

Workers take turns so that one that overstates its slots gets no more runs than the others.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Set
from itertools import chain, islice
from zlib import crc32

from statemachine.access.tokens import is_worker_token
from statemachine.model.limits import WORKER_PROBES_MAX
from statemachine.model.workers import WorkerPool
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import LANE_END, SEPARATOR
from statemachine.store.sessions import POOL_ID_LENGTH, Room, WorkerState, pool_key


def available_pools(ctx: ApplyContext) -> dict[str, WorkerPool]:
    """Return the pools that may get claims: those with an available worker and a valid token."""
    ctx.workers.reindex_all()
    pools = ctx.workers.pools.items()
    return {pool_id: pool for pool_id, pool in pools if pool.totals.available and is_worker_token(ctx, pool.token_id)}


class WorkerRing:
    """The workers of some pools that can run one target kind, given by its index in TARGET_TYPES."""

    def __init__(self, ctx: ApplyContext, pool_ids: Iterable[str], code: int) -> None:
        self._ctx = ctx
        self._pool_ids = sorted(pool_id.encode() for pool_id in pool_ids)
        self._code = code
        # Rings may share one of 256 positions, so that no row needs deleting when a pool goes away.
        self._name = LANE_END + bytes((crc32(b"".join(self._pool_ids), code) & 0xFF,))
        self._full: set[bool] = set()
        """The values of `ahead` for which no worker has room. A ring lasts for one dispatch, which frees none."""

    def candidates(self, *, ahead: bool, without: Set[str] = frozenset()) -> Iterator[WorkerState]:
        """Yield the next few workers of each `Room`, best room first, except the nodes and pools in `without`."""
        if ahead in self._full:
            return
        position, worker = self._ctx.workers.position(self._name), None
        for room in Room:
            prefix = bytes((self._code, ahead, room))
            nodes = chain(self._nodes(prefix, position, LANE_END, without), self._nodes(prefix, b"", position, without))
            for node in islice(nodes, WORKER_PROBES_MAX):
                worker = self._ctx.workers.get(node)
                assert worker is not None, "an indexed worker must exist"
                yield worker
        if worker is None and not without:
            self._full.add(ahead)

    def advance(self, worker: WorkerState) -> None:
        """Continue after this worker, which has just got a claim."""
        self._ctx.workers.set_position(self._name, pool_key(worker.session) + SEPARATOR)
        self._ctx.workers.reindex(worker)

    def _nodes(self, prefix: bytes, start: bytes, end: bytes, without: Set[str]) -> Iterator[str]:
        """Yield the nodes whose (pool id, node) is in the range. One seek skips the pools of other rings."""
        while b"" < (key := self._ctx.workers.first_free(prefix + start)) < prefix + end:
            place = key[len(prefix) :]
            pool_id = place[:POOL_ID_LENGTH]
            index = bisect_right(self._pool_ids, pool_id)
            if self._pool_ids[index - 1] == pool_id and pool_id.decode() not in without:
                if (node := place[POOL_ID_LENGTH:].decode()) not in without:
                    yield node
                start = place + SEPARATOR
            else:
                start = self._pool_ids[index] if index < len(self._pool_ids) else end
