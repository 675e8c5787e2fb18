"""Every way of saving a job puts it on the shelf that its ticks would choose."""

from node.interface.jobs import JobName, JobPut
from statemachine.store.shelves import shelf_of
from tests.support.node.jobs import job_request

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


def shelf(idle, job_id):
    with idle.read_view() as view:
        return view.job_rows(job_id).shelf


async def test_a_saved_job_is_on_the_shelf_of_its_schedule(idle):
    jobs, daily = idle.service.jobs, {"schedule": "30 9 * * *", "tz": "UTC"}
    created = await jobs.create(job_request("a", **daily))
    put = await jobs.put(JobPut(job=JobName("default", "b"), request=job_request("b", **daily)))
    tick_ms = 9 * HOUR_MS + HOUR_MS // 2
    assert shelf(idle, created.job_id) == shelf(idle, put.view.job.job_id) == shelf_of(tick_ms, tick_ms + DAY_MS)
    await jobs.update(created.job_id, job_request("a", schedule="0 * * * *", tz="UTC"))
    assert shelf(idle, created.job_id) == shelf_of(0, HOUR_MS)


async def test_a_one_off_job_gets_no_shelf(idle):
    created = await idle.service.jobs.create(job_request(schedule=None, run_at="2099-01-01T00:00:00Z"))
    assert shelf(idle, created.job_id) is None
