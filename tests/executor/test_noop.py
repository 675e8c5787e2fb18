"""The noop executor and the executor registry."""

from executor.base.interface import Assignment, OutcomeKind
from executor.noop import NoopExecutor
from executor.registry import REGISTRY, build_executors
from tests.support.executor.servers import Collected

NOOP = Assignment(
    run_id="r",
    job_id="j",
    attempt=1,
    fence_token=1,
    due_at="2026-11-30T01:00:00.000Z",
    target={"type": "noop"},
    args=b"null",
    timeout_s=1.0,
    started_ms=0,
)


async def test_a_noop_succeeds() -> None:
    assert (await NoopExecutor().run(NOOP, Collected())).kind == OutcomeKind.SUCCEEDED


def test_types_that_need_no_setting_are_enabled_outside_an_event_loop() -> None:
    assert {*build_executors(), "task"} == {
        kind for kind, registration in REGISTRY.items() if registration.setting is None
    }
