"""The backlog that a chaos run waits for."""

from contextlib import closing
from pathlib import Path

from chaos.recording.replica_state import Backlog
from statemachine.protocol.commands import CancelRun, RunNow
from tests.support.statemachine.driver import NOW_MS, Driver


def test_backlog_drains_only_when_every_run_has_finished(tmp_path: Path) -> None:
    driver, backlog = Driver(tmp_path), Backlog()

    def is_drained(before_ms: int) -> bool:
        with driver.read_view() as view:
            return backlog.is_drained(view, (), before_ms)

    with closing(driver.environment):
        run_ids = []
        for job_id in "AB":
            driver.put(job_id)
            run_ids.append(driver.apply(RunNow(now_ms=NOW_MS, job_id=job_id, nonce="a")).reply.run_id)
        assert is_drained(NOW_MS), "none was released before then"
        for run_id in run_ids:
            assert not is_drained(NOW_MS + 1)
            driver.apply(CancelRun(now_ms=NOW_MS, run_id=run_id))
        assert is_drained(NOW_MS + 1)
