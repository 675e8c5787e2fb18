"""Large job definitions must not accumulate in a node's memory."""

import tracemalloc

from msgspec.structs import replace

from node.base.config import NodeConfig
from node.cron.schedule import SCHEDULE_CACHE_SIZE, ScheduleSpec, compile_schedule
from node.policy.plans import PlanCache
from node.runner import assignment
from node.runner.target_secrets import CachedSecrets
from statemachine.dispatch.dispatcher import claim_event
from statemachine.model.limits import TIME_MS_MAX
from tests.support.node.fixtures import LiveNode
from tests.support.node.jobs import job_request
from tests.support.node.runner import NO_SECRETS

ARGS_BYTES = 60_000


async def test_cache_memory_is_bounded(idle: LiveNode) -> None:
    requests = [
        job_request(name=f"job-{hour}", schedule=f"@every {hour + 1}h", args="x" * ARGS_BYTES) for hour in range(20)
    ]
    job_ids = [(await idle.service.jobs.create(item)).job_id for item in requests]
    for job_id in job_ids:
        await idle.service.jobs.run_now(job_id)
    works, plans = (
        assignment.AttemptBuilder(
            assignment.MemberCallbacks(NodeConfig(node="n1", http="", raft=""), tuple), CachedSecrets(NO_SECRETS)
        ),
        PlanCache(),
    )
    tracemalloc.start()
    try:
        with idle.read_view() as view:
            for job_id in job_ids:
                run = view.runs_of_job(job_id).items[0]
                assert works.build(view, claim_event(replace(run, session=1))) is not None
            assert all(plans.plan(view, tick) for tick in view.due_until(TIME_MS_MAX))
        retained_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert retained_bytes < 10 * ARGS_BYTES


def test_one_off_times_do_not_evict_a_recurring_schedule() -> None:
    spec = ScheduleSpec(expressions=("0 2 * * *",), tz="UTC")
    nightly = compile_schedule(spec, "job")
    for second in range(SCHEDULE_CACHE_SIZE):
        compile_schedule(ScheduleSpec(run_at_ms=1_800_000_000_000 + second * 1000, tz="UTC"), "job")
    assert compile_schedule(spec, "job") is nightly
