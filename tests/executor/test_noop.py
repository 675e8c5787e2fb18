"""The noop executor and the executor registry."""

import pytest

from executor.base.interface import Assignment, InstantExecutor, OutcomeKind
from executor.noop import NoopExecutor
from executor.registry import build_executors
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


async def test_a_noop_succeeds_with_and_without_a_task() -> None:
    noop = NoopExecutor()
    assert (await noop.run(NOOP, Collected())).kind == OutcomeKind.SUCCEEDED
    assert noop.run_instantly(NOOP) == await noop.run(NOOP, Collected())


async def test_registry_has_an_executor_per_type_and_only_noop_is_instant() -> None:
    executors = build_executors()
    assert {kind: isinstance(created, InstantExecutor) for kind, created in executors.items()} == {
        "grpc": False,
        "http": False,
        "noop": True,
    }
    for created in executors.values():
        await created.close()


@pytest.mark.parametrize("allow_link_local", [True, False])
async def test_executors_can_be_created_outside_an_event_loop(allow_link_local: bool) -> None:
    assert set(build_executors(allow_link_local=allow_link_local)) == {"grpc", "http", "noop"}
