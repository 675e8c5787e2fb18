"""Reads from the node's local replica of the state.

A linearizable read first gets a read index and only then opens its read view, because an older view could be stale.
"""

import math
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)

from node.base.keyring import KeyStore
from node.interface.access import CALLER
from node.interface.errors import DataMissing, NotFound, Rebuilding, Unauthorized, Unavailable
from node.interface.jobs import JobName, JobRef
from node.interface.paging import LIST_LIMIT_DEFAULT, Consistency, Page, PageOptions, Read
from node.interface.shared_limit import SharedLimit
from node.service.core.paging import decode_cursor, encode_cursor, take_page
from node.session.quorum_probe import QuorumProbe
from raftlog.base.errors import LogError, LogOverloaded
from statemachine.model.records import (
    ANONYMOUS,
    Job,
)
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader
from statemachine.store.errors import CorruptState

BARRIER_TIMEOUT_S = 5.0
SCANS_MAX = 32
"""Maximum read views held across an await. Each takes an LMDB reader slot, which the node's own loops need too."""


class Reads:
    """A source of read views with a given consistency."""

    def __init__(self, *, reader: StateReader, probe: QuorumProbe, keys: KeyStore) -> None:
        self.reader = reader
        self._probe = probe
        self._keys = keys
        self._scans = SharedLimit("concurrent scans", SCANS_MAX)

    @property
    def has_caught_up(self) -> bool:
        """True if this node has caught up with the cluster at least once since it started."""
        return math.isfinite(self._probe.stale_s)

    async def read_index(self, consistency: Consistency = "linearizable") -> int:
        """Return the index that a read view must have reached, or 0 for a local read. Raise Unavailable."""
        if consistency == "local":
            return 0
        try:
            return await self._probe.barrier(BARRIER_TIMEOUT_S)
        except LogOverloaded as error:
            raise Unavailable(f"Cannot read now: {error}. Retry, or use another node.") from error
        except LogError as error:
            if self._probe.finds_no_data:
                raise DataMissing from error
            if cause := self._probe.local_cause:
                raise Unavailable(f"Cannot read now: {cause}. Retry, or use another node.") from error
            raise Unavailable from error

    async def open(self, consistency: Consistency = "linearizable") -> AbstractContextManager[tuple[ReadView, Read]]:
        """Wait for the read index and return a read view to enter: `with await reads.open() as (view, read)`."""
        return self.open_at(await self.read_index(consistency))

    @contextmanager
    def open_at(self, index: int) -> Iterator[tuple[ReadView, Read]]:
        """Open a read view at or after `index`. Raise Unavailable if the node stopped while the request waited."""
        if self.reader.closed:
            raise Unavailable("This node is stopping. Use another node.")
        with _unavailable_if_damaged(), self.reader.read_view() as view:
            applied = view.applied_index()
            assert applied >= index, "a read index is returned only after it is applied"
            caller = CALLER.get()
            if caller is not None and caller.caller_id == ANONYMOUS and view.requires_tokens():
                raise Unauthorized  # admitted before this node applied the entry that turned authentication on
            yield view, Read(applied_index=applied, stale_s=0.0 if index else self._probe.stale_s)

    @asynccontextmanager
    async def scan_at(self, index: int) -> AsyncIterator[tuple[ReadView, Read]]:
        """Like `open_at`, for a view that stays open across an await. Raise Overloaded if too many are open."""
        async with self._scans.wait_and_hold():
            with self.open_at(index) as opened:
                yield opened

    def job_name(self, job_id: str) -> str:
        """Return a job's `team/name` for a message, or its ID if this node does not have the job."""
        with self.open_at(0) as (view, _):
            job = view.job(job_id)
        return job_id if job is None else f"{job.team}/{job.name}"

    async def start_page(self, listing: str, page: PageOptions) -> tuple[int, str | None, int]:
        """Return a page's read index, the key in its cursor, and its limit. Raise Malformed or Unavailable."""
        after = decode_cursor(listing, page.get("cursor"), self._keys.cluster_secrets())
        index = await self.read_index(page.get("consistency", "linearizable"))
        return index, after, page.get("limit", LIST_LIMIT_DEFAULT)

    def scan_cursor(self, listing: str, last: str | None) -> str | None:
        """Return a cursor that does not reveal `last`, which may be the key of another team's row."""
        if last is None or (keyring := self._keys.keyring) is None:
            return encode_cursor(listing, last)
        return encode_cursor(listing, last, keyring.cluster_secret.primary)

    async def page[T](
        self,
        listing: str,
        items_after: Callable[[ReadView, str | None], Iterator[T]],
        key_of: Callable[[T], str],
        page: PageOptions,
    ) -> Page[T]:
        """Return a page of the list named `listing`. `items_after` yields the items that follow a key."""
        index, after, limit = await self.start_page(listing, page)
        with self.open_at(index) as (view, read):
            items, has_more = take_page(items_after(view, after), limit)
        return Page(items=items, next_cursor=encode_cursor(listing, key_of(items[-1])) if has_more else None, read=read)


@contextmanager
def _unavailable_if_damaged() -> Iterator[None]:
    """Send the client to another node. The reader remembers the damage, so the runtime stops this node."""
    try:
        yield
    except CorruptState:
        raise Rebuilding from None


def stored_job(view: ReadView, job_id: str) -> Job:
    """Return a job, even if it is deleted. Raise NotFound."""
    if (job := view.job(job_id)) is None:
        raise NotFound.of("job", job_id)
    return job


def find_job(view: ReadView, ref: JobRef) -> Job | None:
    """Return a job, or None if it does not exist or was deleted."""
    job = next(view.jobs_after(ref.team, ref.name), None) if isinstance(ref, JobName) else view.job(ref)
    return job if job is not None and job.deleted_ms is None else None


def live_job(view: ReadView, ref: JobRef) -> Job:
    """Return a job. Raise NotFound if it does not exist or was deleted."""
    if (job := find_job(view, ref)) is None:
        raise NotFound.of("job", str(ref))
    return job
