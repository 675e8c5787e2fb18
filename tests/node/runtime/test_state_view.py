"""The node's views, on the real state machine."""

from __future__ import annotations

from node.base.views import DueTick
from node.scheduling.ticker import BUCKET_AFTER_ALL
from node.state_view import NodeReadView
from statemachine.model.records import BUCKETS, Job
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import PutJob
from statemachine.store.keys import bucket_of
from tests.support.node.fixtures import LiveNode

DUE_MS = 5_000_000


def put(job_id: str, due_ms: int) -> bytes:
    job = Job(
        job_id=job_id, name=job_id, team="t", target=NoopTarget(), created_ms=1, updated_ms=1, first_due_ms=due_ms
    )
    return encode_command(PutJob(now_ms=1, job=job))


async def test_due_ticks_are_ordered_and_resume_after_a_cursor(idle: LiveNode) -> None:
    idle.log.apply([put(f"J{number}", DUE_MS + number % 3) for number in range(30)])
    with idle.read_view() as read_view:
        view = NodeReadView(read_view)
        ticks = list(view.due_ticks(None, DUE_MS + 1))
        assert ticks == sorted(ticks) and len(ticks) == 20
        assert all(tick.bucket == bucket_of(tick.job_id) and tick.version == 1 for tick in ticks)
        assert list(view.due_ticks(ticks[4], DUE_MS + 1)) == ticks[5:]
        before = DueTick(DUE_MS, BUCKET_AFTER_ALL, "", 0)
        assert list(view.due_ticks(before, DUE_MS + 1)) == ticks[10:]


async def test_burst_size_is_estimated_from_a_sample_of_buckets(idle: LiveNode) -> None:
    idle.log.apply([put(f"J{number}", DUE_MS) for number in range(6000)])
    idle.log.apply([put("later", DUE_MS + 1500), put("too-late".replace("-", ""), DUE_MS + 10_000)])
    with idle.read_view() as read_view:
        view = NodeReadView(read_view)
        counts = view.due_counts(DUE_MS, DUE_MS + 9_000, window_ms=1000, instants_max=10)
        assert set(counts) == {DUE_MS, DUE_MS + 1000}
        assert 3000 < counts[DUE_MS] < 12_000
        assert counts[DUE_MS + 1000] >= 1
        assert set(view.due_counts(DUE_MS, DUE_MS + 9_000, window_ms=1000, instants_max=1)) == {DUE_MS}
        assert view.due_counts(DUE_MS + 1, DUE_MS + 1400, window_ms=1000, instants_max=10) == {}


async def test_partly_fired_burst_is_still_detected(idle: LiveNode) -> None:
    """Ticks fire in bucket order, and the first half of this burst has already fired."""
    names = [f"J{number}" for number in range(6000)]
    idle.log.apply([put(name, DUE_MS) for name in names if bucket_of(name) >= BUCKETS // 2])
    with idle.read_view() as view:
        counts = NodeReadView(view).due_counts(DUE_MS, DUE_MS + 9_000, window_ms=1000, instants_max=10)
        assert counts[DUE_MS] > 3000
