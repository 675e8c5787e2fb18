"""A state machine whose runs can die, be archived and expire."""

from typing import Any

from chaos.fuzz import invariants
from statemachine.dead.causes import dead_run_of
from statemachine.history.retention import RetentionRule
from statemachine.model.records import AttemptOutcome, Run
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import NOW_MS, Driver
from tests.support.statemachine.history import a_file
from tests.support.statemachine.runs import manual, run_now


class Cluster:
    """One node, with the jobs A and B of team t, and C of team u."""

    def __init__(self, driver: Driver) -> None:
        self.driver, self.now_ms, self.count = driver, NOW_MS, 0
        driver.open()
        for job_id, team in ("At", "Bt", "Cu"):
            driver.put(job_id, team=team, max_retries=0)

    def apply(self, kind: type[c.Command], **fields: Any) -> Any:
        reply = self.driver.apply(kind(now_ms=self.now_ms, **fields)).reply
        invariants.check(self.driver)
        return reply

    def wait(self, now_ms: int) -> None:
        self.now_ms = now_ms
        for renewal in range(now_ms, now_ms + 3):
            self.driver.renew(renewal=renewal, now_ms=now_ms)

    def die(self, job_id: str = "A", detail: str = "HTTP 503 Busy") -> Run:
        self.count += 1
        self.now_ms += 1
        self.driver.apply(run_now(job_id, f"x{self.count}", self.now_ms))
        return self.fail(manual(job_id, f"x{self.count}", self.now_ms), detail)

    def fail(self, run_id: str, detail: str = "HTTP 503 Busy") -> Run:
        times = {"started_ms": self.now_ms, "finished_ms": self.now_ms}
        token = self.driver.run(run_id).token
        self.apply(c.Finish, run_id=run_id, token=token, outcome=AttemptOutcome.FAILED, detail=detail, **times)
        return self.driver.run(run_id)

    def archive(self, *runs: Run) -> None:
        self.wait(self.now_ms + 60_000)
        with self.driver.read_view() as view:
            file, stored = a_file(view.history_status().sequence), list(view.stored_runs("", self.now_ms))
        self.apply(c.ChangeHistoryFiles, sequence=file.sequence, added=file)
        self.apply(c.ArchiveRuns, file=file, runs=tuple((run.run_id, crc) for run, crc, _ in stored if run in runs))

    def prune(self, keep: RetentionRule, job_id: str = "A") -> None:
        with self.driver.read_view() as view:
            job = dict(view.jobs_to_check("", only_deleted=False))[job_id]
            assert job is not None
            item = view.find_expired(job, keep, self.now_ms).item
        self.apply(c.PruneRuns, items=() if item is None else (item,))

    def dismiss(self, run: Run, sequence: int = 0) -> Any:
        return self.apply(c.DismissRun, run=dead_run_of(run), sequence=sequence)

    def groups(self, team: str | None = None, job_id: str | None = None) -> list[tuple[str, str, int]]:
        with self.driver.read_view() as view:
            groups = list(view.dead_list.groups(team, job_id, None))
            assert view.dead_list.count(team, job_id) == sum(group.runs for group in groups)
            assert not groups or list(view.dead_list.groups(team, job_id, groups[0].position)) == groups[1:]
        return [(group.job_id, group.cause, group.runs) for group in groups]

    def listed(self, *runs: Run) -> list[bool]:
        with self.driver.read_view() as view:
            return [view.dead_list.is_listed(run) for run in runs]

    def as_of(self) -> int:
        with self.driver.read_view() as view:
            return view.dead_list.status().stamp

    def due_ranges(self, limit: int) -> list[tuple[int, int]] | None:
        with self.driver.read_view() as view:
            return view.dead_list.due_ranges(b"", limit)
