"""Sample jobs and runs for the overview."""

from tests.support.httpapi.backend import Backend


async def add_activity(backend: Backend) -> None:
    """Give team blue a healthy job, and team red one that fails, one that runs and one that is queued."""
    backend.finish(backend.fire(await backend.create_job(name="fine", team="blue")))
    broken = await backend.create_job(name="broken", team="red", max_retries=0)
    backend.finish(backend.fire(broken), outcome="failed", detail="HTTP 503")
    backend.start(backend.fire(await backend.create_job(name="slow", team="red")))
    backend.fire(await backend.create_job(name="waiting", team="red"))
    backend.set_time(backend.clock.now_ms + 1000)
