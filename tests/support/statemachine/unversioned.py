"""Convert rows of the build before cluster versions, check the result, and run it to its end."""

from collections.abc import Mapping

from chaos.fuzz import invariants
from statemachine.model.cluster_version import VERSION_FIRST
from statemachine.model.records import FINAL_STATES, AttemptOutcome, Run, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_run, encode_command
from statemachine.recovery.scrub import verify_tables
from statemachine.runs.lifecycle import is_held, timer_ms
from statemachine.store.tables import VERSIONS_KEY, read_applied_index
from statemachine.store.version_history import write_version
from statemachine.upgrade import unversioned
from statemachine.upgrade.convert import STEPS
from statemachine.upgrade.old_tables import OldTables
from tests.support.statemachine.driver import NOW_MS, Driver, Proposal

Rows = Mapping[str, Mapping[bytes, bytes]]
"""The rows of an old state, by table."""
NODE = "upgraded"
ROUNDS_MAX = 1000
_SUCCEEDED = AttemptOutcome.SUCCEEDED


def convert_rows(driver: Driver, rows: Rows) -> None:
    """Convert the rows into the driver's empty state."""
    environment = driver.environment
    with driver.machine.begin(write=True) as state:
        for name, table in rows.items():
            state.raw.cursor(environment.open_db(f"old/{name}".encode(), txn=state.raw)).putmulti(table.items())
        state.delete(VERSIONS_KEY, db=state.tables.meta)
        old = OldTables(environment, state.raw, "old/")
        for step in (unversioned.convert, *(STEPS[version] for version in sorted(STEPS) if version >= 4)):
            step(old, state)
        write_version(state, state.tables, VERSION_FIRST, index=0)
        driver.index = read_applied_index(state, state.tables)


def check_state(driver: Driver) -> None:
    """Check the invariants and the checksums, and that repair finds no missing or stray row."""
    invariants.check(driver)
    with driver.machine.begin() as state:
        verify_tables(state)
    with driver.read_view() as view:
        for table in ("jobs", "runs", "active_by_job", "backfill_runs", "parked"):
            assert view.find_stuck(table, None, rows_max=10**6, keys_max=1).keys == []


def unfinished_runs(driver: Driver) -> list[Run]:
    return [run for run in map(decode_run, driver.table("runs").values()) if run.state not in FINAL_STATES]


class Successor:
    """A new node that replaces all old sessions, and on which every attempt succeeds."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        with driver.read_view() as view:
            self.now_ms, self._old_sessions = view.clock_ms() or NOW_MS, list(view.sessions())

    def apply(self, command: c.Command) -> c.AnyReply:
        self._driver.seq += 1
        encoded = [encode_command(command)]
        reply: c.AnyReply = self._driver.propose(Proposal(node=NODE, seq=self._driver.seq, commands=encoded)).reply
        assert reply.code != "internal_error", command
        return reply

    def take_over(self) -> None:
        """Open a session that has every tag that a run needs, and expire the old ones."""
        tags = {name: value for run in unfinished_runs(self._driver) for name, value in run.run_on.items()}
        details = {"http": "", "raft": "", "version": "", "tzdata": "", "slots": 100, "ahead": 0, "tags": tags}
        assert self.apply(c.OpenSession(now_ms=self.now_ms, node=NODE, incarnation=1, **details)).code == "ok"
        with self._driver.read_view() as view:
            ended = list(view.ended_sessions())
        renewals = {session.node: session.renewal for session in self._old_sessions}
        for node, incarnation in [*ended, *((one.node, one.incarnation) for one in self._old_sessions)]:
            self.apply(c.ExpireSession(now_ms=self.now_ms, node=node, incarnation=incarnation, renewal=renewals[node]))

    def finish_runs(self) -> None:
        """Finish attempts and fire timers until none is left, and check the state after each round."""
        for renewal in range(1, ROUNDS_MAX):
            self.apply(c.RenewSession(now_ms=self.now_ms, node=NODE, incarnation=1, renewal=renewal))
            check_state(self._driver)
            runs = unfinished_runs(self._driver)
            timed = [run for run in runs if run.state is not RunState.QUEUED and not is_held(run)]
            early_ms = [run.release_ms for run in runs if run.release_ms > self.now_ms]
            if held := list(filter(is_held, runs)):
                times = {"now_ms": self.now_ms, "started_ms": self.now_ms, "finished_ms": self.now_ms}
                for run in held:
                    self.apply(c.Finish(run_id=run.run_id, token=run.token, outcome=_SUCCEEDED, **times))
            elif detached := [run for run in runs if run.lease is not None]:
                for run in detached:
                    self.apply(c.Complete(now_ms=self.now_ms, run_id=run.run_id, token=run.token, outcome=_SUCCEEDED))
            elif timed:
                run = min(timed, key=timer_ms)
                self.advance_to(timer_ms(run))
                self.apply(c.Release(now_ms=self.now_ms, run_id=run.run_id, token=run.token))
            elif early_ms:
                self.advance_to(min(early_ms))
            else:
                return
        raise AssertionError("the runs do not end")

    def advance_to(self, at_ms: int) -> None:
        self.now_ms = max(self.now_ms, at_ms)
        assert self.apply(c.SetClock(now_ms=self.now_ms)).code == "ok"
