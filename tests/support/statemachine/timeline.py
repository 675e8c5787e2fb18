"""One job on a state machine whose time passes on request."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.records import AttemptOutcome, JobError, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import APPLYING_VERSION
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.runs import finish

PERIOD_MS = 30_000


class Timeline:
    """Job A, which is due every 30 seconds, on a cluster whose time passes on request."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.now_ms = self.due_ms = NOW_MS
        self.period_ms = PERIOD_MS
        self.nodes = ["n1"]
        self._renewal = 0

    def create(self, **fields: Any) -> None:
        assert self.driver.put(**{"first_due_ms": NOW_MS, "labels": {"env": "prod"}} | fields).code == "ok"

    def wait(self, seconds: int) -> None:
        for step_s in [2] * (seconds // 2) or [0]:
            self.now_ms += step_s * 1000
            self._renewal += 1
            for node in self.nodes:
                renewal = c.RenewSession(now_ms=self.now_ms, node=node, incarnation=1, renewal=self._renewal)
                self.driver.apply(renewal, node=node)

    def tick(self, *, is_last: bool = False, **fields: Any) -> str:
        """Wait for the next tick, fire and release it, and return its run id."""
        self.wait(max(self.due_ms - self.now_ms, 0) // 1000)
        run_id = run_id_of("A", self.due_ms)
        next_ms = None if is_last else self.due_ms + self.period_ms
        reply = self.driver.apply(fire(tick(self.due_ms, next_ms, **fields), now_ms=self.now_ms)).reply
        assert reply.codes == ("ok",)
        self.due_ms += self.period_ms
        if self.driver.run(run_id).state is RunState.SCHEDULED:
            self.send(c.Release, run_id=run_id, token=0)
        return run_id

    def send(self, kind: Any, **fields: Any) -> None:
        assert self.driver.apply(kind(now_ms=self.now_ms, **fields)).reply.code == "ok"

    def start(self, run_id: str) -> str:
        """Report the start of a claimed run, and return its id."""
        self.send(c.Start, run_id=run_id, token=self.driver.run(run_id).token, started_ms=self.now_ms)
        return run_id

    def in_apply(self, action: Callable[[ApplyContext], object]) -> None:
        """Change the state in a way that no command does."""
        outer = APPLYING_VERSION.set(VERSION_MAX)
        with self.driver.machine.begin(write=True) as transaction:
            ctx = ApplyContext(transaction, transaction.tables, "n1")
            ctx.observe_clock(self.now_ms)
            action(ctx)
            ctx.flush()
        APPLYING_VERSION.reset(outer)

    def finish(self, run_id: str, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED, **fields: Any) -> None:
        run = self.driver.run(run_id)
        times = {"now_ms": self.now_ms, "started_ms": run.claimed_ms, "finished_ms": self.now_ms}
        report = replace(finish(run_id, outcome, run.token), retry_at_ms=self.now_ms, **times, **fields)
        assert self.driver.apply(report).reply.code == "ok"

    def status(self) -> tuple[str, JobError | None]:
        self.wait(0)
        invariants.check(self.driver)
        with self.driver.read_view() as view:
            [job] = view.jobs()
            health = view.job_health(job)
            return health, view.last_error("A", health, view.job_stats("A"))

    def health(self) -> str:
        return self.status()[0]

    def cause(self) -> tuple[str, str, str]:
        health, error = self.status()
        assert error is not None
        return health, error.reason, error.run_id
