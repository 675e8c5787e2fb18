"""Tests of `is_misdated`, which detects run timestamps from before the cluster's clock was set back."""

import pytest
from msgspec.structs import replace

from statemachine.model.records import Lease, RunState
from statemachine.runs.misdated import is_misdated, last_stamp_ms
from tests.support.statemachine.history import DEAD_RUN

HOUR_MS = 3_600_000


@pytest.mark.parametrize(("heartbeat_ms", "expected"), [(1000, True), (HOUR_MS, False)])
def test_a_lease_is_misdated_if_its_last_heartbeat_is_in_the_future(heartbeat_ms: int, expected: bool) -> None:
    now_ms = max(last_stamp_ms(DEAD_RUN), DEAD_RUN.release_ms)
    lease = Lease(until_ms=now_ms + HOUR_MS, ends_ms=now_ms + HOUR_MS, heartbeat_ms=heartbeat_ms, backoff_ms=0)
    assert is_misdated(replace(DEAD_RUN, state=RunState.RUNNING, lease=lease), now_ms) is expected
