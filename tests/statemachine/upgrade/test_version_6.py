"""The conversion of cluster version 6 changes only its markers."""

from __future__ import annotations

from statemachine.model.records import AttemptOutcome
from statemachine.protocol.codec import encode
from statemachine.store.tables import DEAD_LIST_KEY, TABLE_NAMES, VERSIONS_KEY
from statemachine.upgrade.version_3 import UNINDEXED_RUN_KEY
from tests.support.statemachine.driver import Driver
from tests.support.statemachine.old_rows import convert_from, put_rows
from tests.support.statemachine.runs import finish, manual, run_now


def test_the_result_is_what_version_7_would_have_written(owned: Driver) -> None:
    owned.put("A", max_retries=0)
    owned.apply(run_now("A", "x"))
    owned.apply(finish(manual("A", "x"), AttemptOutcome.FAILED))
    expected = {name: owned.table(name) for name in TABLE_NAMES}
    expected["meta"][VERSIONS_KEY] = encode([(6, 0), (7, owned.index)])
    stamp = owned.run(manual("A", "x")).death.stamp
    put_rows(owned, "meta", {UNINDEXED_RUN_KEY: b"", DEAD_LIST_KEY: encode((stamp, ""))})
    convert_from(owned, 6)
    assert {name: owned.table(name) for name in TABLE_NAMES} == expected
