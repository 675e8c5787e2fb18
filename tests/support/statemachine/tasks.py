"""Shorthand for tests of tasks and their workers."""

from itertools import count
from typing import Any

from chaos.fuzz.invariants import check
from statemachine.model.targets import TaskTarget
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import NOW_MS, Driver, put_job

SHOP = b"t\0shop\0"


def task(name: str = "a") -> TaskTarget:
    return TaskTarget(application="shop", task=name)


class Shop:
    """An application of team t, on a driver in which n1 has a session."""

    def __init__(self, driver: Driver) -> None:
        self.driver, self.now_ms, self._numbers = driver, NOW_MS, count(1)
        self.send(c.SetClock, epoch=0)

    def send(self, kind: Any, **fields: Any) -> Any:
        return self.driver.apply(kind(now_ms=self.now_ms, **fields)).reply

    def put(self, job_id: str = "A", **fields: Any) -> Any:
        usual = {"target": task(), "first_due_ms": None, "lease_s": 10, "updated_ms": self.now_ms}
        return self.driver.apply(put_job(job_id, now_ms=self.now_ms, **usual | fields)).reply

    def queue(self, job_id: str = "A", runs: int = 1, **fields: Any) -> list[str]:
        """Create the job unless it exists, and return the ids of new manual runs."""
        self.put(job_id, **fields)
        commands = [c.RunNow(now_ms=self.now_ms, job_id=job_id, nonce=f"{next(self._numbers):05}") for _ in range(runs)]
        return [reply.run_id for reply in self.driver.apply(*commands).replies]

    def command(self, **fields: Any) -> c.PollTasks:
        usual = {"team": "t", "application": "shop", "worker": "w", "tasks": ("a", "b"), "capacity": 100}
        return c.PollTasks(now_ms=self.now_ms, **usual | {"sequence": next(self._numbers)} | fields)

    def poll(self, node: str = "n1", **fields: Any) -> Any:
        return self.driver.apply(self.command(**fields), node=node).reply

    def take(self, **fields: Any) -> list[str]:
        return [run.run_id for run in self.poll(**fields).runs]

    def report(self, run_id: str, outcome: Any = "succeeded", node: str = "n1", **fields: Any) -> int | None:
        result = c.TaskResult(**{"run_id": run_id, "token": self.driver.run(run_id).token, "outcome": outcome} | fields)
        return self.poll(node, sequence=0, results=(result,)).logs[0]

    def register(self, release: str = "1", **fields: Any) -> Any:
        with self.driver.read_view() as view:
            stored = view.task_index.application(SHOP)
        usual = {"team": "t", "application": "shop", "expected_version": stored.version if stored else 0}
        return self.send(c.RegisterRelease, release=release, **usual | fields)

    def wait(self, seconds: int, *, scans: int = 1) -> None:
        """Let time pass without an outage, and then run the maintenance."""
        steps_ms = range(self.now_ms, self.now_ms + seconds * 1000, 15_000)
        self.now_ms += seconds * 1000
        self.driver.apply(*(c.WakeGroups(now_ms=at_ms) for at_ms in (*steps_ms, self.now_ms)))
        for _ in range(scans):
            self.driver.renew(renewal=next(self._numbers), now_ms=self.now_ms)

    def release(self, run_id: str) -> None:
        self.send(c.Release, run_id=run_id, token=self.driver.run(run_id).token)

    def check(self, failures: int = 0) -> None:
        check(self.driver)
        with self.driver.read_view() as view:
            assert view.counters().commands_failed == failures
