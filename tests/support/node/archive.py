"""Drive the archive of a Backend step by step."""

from collections.abc import Sequence

from node.service.cluster.archive import Archive
from statemachine.model.history_files import HistoryFile
from tests.support.httpapi.backend import Backend

DAY_MS = 86_400_000


def archive_of(backend: Backend) -> Archive:
    assert isinstance(backend.service.archive, Archive)
    return backend.service.archive


def files_of(backend: Backend) -> list[HistoryFile]:
    with backend.reader.read_view() as view:
        return list(view.history_files())


def advance(backends: Sequence[Backend], by_ms: int) -> None:
    """Advance the cluster clock, which needs a majority of the nodes."""
    now_ms = backends[0].clock.now_ms + by_ms
    for backend in 2 * list(backends):
        backend.set_time(now_ms)


async def finish_runs(backend: Backend, count: int = 1, output: bytes = b"", **fields: object) -> list[str]:
    """Create a job with `count` succeeded runs, and return their ids."""
    job_id = await backend.create_job(name=f"job {len(backend.jobs())}", **fields)
    return [backend.finish(backend.fire(job_id), output) for _ in range(count)]


async def archive_runs(*backends: Backend, count: int = 1, **fields: object) -> list[str]:
    """Finish runs on the first node, and let it archive them after the default wait."""
    run_ids = await finish_runs(backends[0], count, **fields)  # type: ignore[arg-type]
    advance(backends, 7 * 3_600_000)
    await archive_of(backends[0]).archiver.archive()
    return run_ids
