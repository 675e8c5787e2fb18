"""An aborted run keeps nothing of the state that it was in."""

from typing import Any

import pytest
from msgspec.structs import asdict

from chaos.fuzz import invariants
from statemachine.model.groups import GroupSpec
from statemachine.model.records import AttemptLease, AttemptOutcome
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.runs.abort import abort_run
from tests.support.statemachine.driver import NOW_MS, Driver
from tests.support.statemachine.runs import finish, manual, run_now
from tests.support.statemachine.timeline import Timeline

RUN = manual("A", "1")
START: dict[str, Any] = {"now_ms": NOW_MS, "run_id": RUN, "token": 1, "started_ms": NOW_MS}
FAILURE = finish(RUN, AttemptOutcome.FAILED)
SET_BY = {
    "turn": c.Start(**START),
    "attempt_lease": c.Start(**START, lease=AttemptLease(length_ms=10_000, host="h")),
    "lease": c.Detach(**START, left_ms=10_000, heartbeat_ms=10_000, backoff_ms=0),
    "stop": c.CancelRun(now_ms=NOW_MS, run_id=RUN),
    "retry_at_ms": FAILURE,
    "destination_wait": c.FinishUnsent(**asdict(FAILURE)),
}


@pytest.mark.parametrize("field", SET_BY)
def test_an_abort_clears_the_fields_of_an_unfinished_run(owned: Driver, field: str) -> None:
    owned.apply(c.PutGroup(now_ms=NOW_MS, team="t", name="g", spec=GroupSpec()))
    owned.put(group="g", target=HttpTarget(url="http://a"))
    owned.apply(run_now("A", "1"))
    owned.apply(SET_BY[field])
    assert getattr(owned.run(RUN), field) is not None
    Timeline(owned).in_apply(lambda ctx: abort_run(ctx, RUN))
    run = owned.run(RUN)
    assert (run.state, run.reason, run.finished_ms, getattr(run, field)) == ("dead", "quarantined", NOW_MS, None)
    invariants.check(owned)
