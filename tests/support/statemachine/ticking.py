"""A frequent job on a small cluster, for tests of ticks that wait. Times are seconds since NOW_MS."""

from itertools import count
from typing import Any

from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.groups import GroupSpec
from statemachine.model.records import FINAL_STATES, AttemptOutcome, Run, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, open_session, put_job, tick
from tests.support.statemachine.runs import SECOND, run_now

WEB = {"host": "web"}
GRACE_S = 3
ANSWERS = {429: "rate_limit", 503: "outage"}


def ms(second: int) -> int:
    return NOW_MS + second * SECOND


def second_of(run: Run) -> int:
    return (run.due_ms - NOW_MS) // SECOND


def one_by_one(*seconds: int) -> list[list[int]]:
    return [[second] for second in seconds]


class Cluster:
    """The members n1 and n2, the group g, and job A, which runs every `every_s` on nodes tagged like n2."""

    def __init__(self, driver: Driver, *, every_s: int = 1, **fields: Any) -> None:
        self.driver, self.every_s, self.second, self.next_tick = driver, every_s, 0, every_s
        self.fields = {"run_on": WEB, "misfire_grace_s": GRACE_S} | fields
        self.incarnations = {"n1": 0, "n2": 0}
        self.renewals: dict[str, dict[str, Any]] = {}
        self.task_slots = 0
        """How many runs the task worker takes at once."""
        self.status: int | None = None
        """The target's immediate answer: 429, 503, or 0 if it is down. With None, calls stay in progress."""
        self._numbers = count(1)
        self.open("n1", tags={})
        self.open("n2")
        driver.own_all()
        self.send(c.SetClock)
        self.set_group()
        assert self.apply(put_job(first_due_ms=ms(every_s), **self.fields)).code == "ok"

    @property
    def now_ms(self) -> int:
        return ms(self.second)

    def apply(self, command: c.Command, node: str = "n1") -> Any:
        return self.driver.apply(command, node=node).reply

    def send(self, kind: Any, **fields: Any) -> None:
        assert self.apply(kind(now_ms=self.now_ms, **fields)).code == "ok"

    def edit(self, **fields: Any) -> None:
        """Store the second version of job A, which has no further ticks."""
        times = {"now_ms": self.now_ms, "updated_ms": self.now_ms, "first_due_ms": None}
        assert self.apply(put_job(version=2, **self.fields | times | fields)).code == "ok"

    def set_group(self, **spec: Any) -> None:
        self.send(c.PutGroup, team="t", name="g", spec=GroupSpec(**spec))

    def submit(self, job_id: str = "B") -> str:
        """Start a manual run of a job with the same needs as A, and return its id."""
        self.apply(put_job(job_id, now_ms=self.now_ms, first_due_ms=None, **self.fields | {"overlap_policy": "allow"}))
        return self.apply(run_now(job_id, f"{next(self._numbers):05}", self.now_ms)).run_id

    # Nodes

    def open(self, node: str = "n2", *, slots: int = 50, ahead: int = 0, **fields: Any) -> None:
        self.incarnations[node] = self.incarnations.get(node, 0) + 1
        self.renewals[node] = {}
        command = open_session(node, self.incarnations[node], now_ms=self.now_ms, slots=slots, ahead=ahead)
        self.apply(replace(command, **({"tags": WEB} | fields)), node)

    def expire(self, node: str = "n2") -> None:
        self.renewals.pop(node, None)
        self.send(c.ExpireSession, node=node, incarnation=self.incarnations.get(node, 1), renewal=10**6)

    def renew(self, node: str = "n2", **fields: Any) -> None:
        self.renewals[node] = fields
        session = {"node": node, "incarnation": self.incarnations[node], "renewal": next(self._numbers)}
        self.apply(c.RenewSession(now_ms=self.now_ms, **session, **fields), node)

    # Time

    def wait(self, seconds: int, *, fires: bool = True) -> None:
        """Once a second, renew the sessions, fire the next tick if it is due, and release the due ones."""
        for _ in range(seconds):
            self.second += 1
            for node, fields in self.renewals.items():
                self.renew(node, **fields)
            self._answer()
            if fires and self.next_tick <= self.second:
                self.fire()
            self.release()
            self._answer()

    def _answer(self) -> None:
        if self.status is not None:
            self.refuse(self.status)

    def fire(self, ticks: int = 1, **fields: Any) -> None:
        """Fire the next ticks, whether or not they are due, unless the job has a backlog."""
        with self.driver.read_view() as view:
            version = view.job("A").version
        for _ in range(ticks):
            item = tick(ms(self.next_tick), ms(self.next_tick + self.every_s), version=version, **fields)
            [code] = self.apply(fire(item, now_ms=self.now_ms)).codes
            assert code in ("ok", "backlog")
            self.next_tick += self.every_s * (code == "ok")

    def fire_last(self, ticks: int) -> None:
        """Fire the next ticks, after which the job has none for a long time."""
        self.fire(ticks - 1)
        self.every_s = 1000
        self.fire()

    def release(self) -> None:
        for run in self.runs(RunState.SCHEDULED):
            if run.release_ms <= self.now_ms:
                self.send(c.Release, run_id=run.run_id, token=run.token)

    def stop_for(self, seconds: int) -> None:
        """Let time pass in an outage."""
        self.second += seconds
        self.send(c.SetClock)

    # Attempts

    def held(self) -> list[Run]:
        """Let the nodes and the task worker take runs, and return all that they hold, oldest first."""
        self.renew("n1")  # A run that was promoted during dispatch is claimed by the next apply.
        if free := self.task_slots and self.task_slots - len(self._held()):
            self._poll(capacity=free, sequence=next(self._numbers))
        return self._held()

    def _held(self) -> list[Run]:
        return [run for run in self.runs(RunState.CLAIMED, RunState.RUNNING) if run.fan_out is None]

    def _poll(self, **fields: Any) -> None:
        self.send(c.PollTasks, team="t", application="shop", worker="w", tasks=("a",), **fields)

    def finish(self, run: Run, outcome: AttemptOutcome = AttemptOutcome.SUCCEEDED) -> None:
        if run.pull is not None:
            result = c.TaskResult(run_id=run.run_id, token=run.token, outcome=outcome.value)
            self._poll(capacity=0, sequence=0, results=(result,))
        else:
            self._report(c.Finish, run, outcome=outcome, retry_at_ms=self.now_ms)

    def refuse(self, status: int) -> None:
        """Report every call in progress as answered with `status`, or as unsent if that is 0."""
        failure = {"outcome": AttemptOutcome.FAILED, "retry_at_ms": self.now_ms + SECOND}
        for run in self._held():
            if status:
                self._report(c.FinishFailed, run, status=status, answer=ANSWERS[status], **failure)
            else:
                self._report(c.FinishUnsent, run, **failure)

    def _report(self, kind: Any, run: Run, **fields: Any) -> None:
        self.send(kind, run_id=run.run_id, token=run.token, started_ms=self.now_ms, finished_ms=self.now_ms, **fields)

    def drain(self) -> list[list[int]]:
        """Let runs succeed until none starts, and return those of job A that started together."""
        started = []
        while held := self.held():
            started.append([second_of(run) for run in held if run.job_id == "A"])
            for run in held:
                self.finish(run)
        invariants.check(self.driver)
        with self.driver.read_view() as view:
            assert not view.counters().commands_failed
        return list(filter(None, started))

    # Results

    def runs(self, *states: RunState) -> list[Run]:
        return [run for run in map(decode_run, self.driver.table("runs").values()) if run.state in states]

    def unfinished(self) -> list[Run]:
        return self.runs(*set(RunState) - FINAL_STATES)

    def run(self, second: int) -> Run:
        return self.driver.run(run_id_of("A", ms(second)))

    def skipped(self) -> dict[int, str | None]:
        """Return the reason of each skipped tick. With `all_nodes`, that may be the reason of a node run."""
        return {second_of(run): run.reason for run in self.runs(RunState.SKIPPED)}
