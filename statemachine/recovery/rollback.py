"""Roll back a log entry that raised an unexpected exception, and apply the parts of it that work.

Normally a whole entry is one step in one nested LMDB transaction. If that step fails, `Recovery` applies the entry
again with one transaction per step. A failing step is rolled back, the job that it was processing is quarantined, and
the step is retried, so the other jobs in a batch are unaffected. Every decision depends only on the state and the
entry, so all replicas make the same ones.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from statemachine.model.limits import RECOVERY_ITEMS_MAX, RECOVERY_STEP_ITEMS
from statemachine.protocol.codec import decode_session
from statemachine.recovery.quarantine import quarantine_job, unschedule
from statemachine.runs.abort import abort_run
from statemachine.runs.overlap.promotion import abort_parked
from statemachine.store.apply_context import NO_TIME, ApplyContext, Event, Step, read_counters
from statemachine.store.checksums import Transaction
from statemachine.store.errors import is_local_error
from statemachine.store.keys import U64, job_id_of
from statemachine.store.tables import LAST_FAILURE_KEY, Tables


class StepFailed(Exception):
    """A step raised `error` while processing `subject` (a job id, a run id or None) and was rolled back."""

    def __init__(self, error: Exception, subject: str | None, items: int) -> None:
        super().__init__(subject)
        self.error = error
        self.subject = subject
        self.items = items


class ApplyFailure(NamedTuple):
    """A rolled-back exception, reported in the node's log. It is not part of the replicated state."""

    log_index: int
    operation: str
    job_id: str | None
    error: Exception


class Entry:
    """One log entry being applied. Collects the events of the steps that commit."""

    def __init__(
        self, environment: Any, transaction: Transaction, tables: Tables, *, index: int, proposer: str
    ) -> None:
        self._environment = environment
        self._transaction = transaction
        self._tables = tables
        self._proposer = proposer
        self.index = index
        self.events: list[Event] = []

    def run[T](self, step: Callable[[ApplyContext], T]) -> T:
        """Run a step atomically. Raise StepFailed for a bug; local errors propagate unchanged."""
        with self._transaction.nested(self._environment) as transaction:
            ctx = ApplyContext(transaction, self._tables, self._proposer)
            try:
                result = step(ctx)
                ctx.flush()
            except Exception as error:
                if is_local_error(error):
                    raise
                raise StepFailed(error, ctx.subject, ctx.items) from error
        self.events += ctx.events
        return result


class Recovery:
    """Applies an entry step by step after it failed as a whole."""

    def __init__(self, entry: Entry) -> None:
        self._entry = entry
        self._items_left = RECOVERY_ITEMS_MAX
        self.proposer_ms = NO_TIME
        """The proposer's clock in the latest command, for steps that have no command."""
        self.failures: list[ApplyFailure] = []
        self.deferred: list[Step] = []
        """Maintenance steps that the committed commands requested."""

    def run[T](self, operation: str, step: Callable[[ApplyContext], T]) -> T | None:
        """Run a step, quarantining each job that makes it fail. Return None if it could not be completed.

        A failed step is retried once, and then for as long as the entry's RECOVERY_ITEMS_MAX budget lasts."""
        is_retry = False
        while True:
            try:
                return self._run_once(step)
            except StepFailed as failed:
                self._items_left -= RECOVERY_STEP_ITEMS + failed.items
                if not self._contain(operation, failed) or (is_retry and self._items_left <= 0):
                    return None
                is_retry = True

    def finish(self, first: StepFailed) -> None:
        """Record the entry's failures. If no single step failed, record `first`, the failure of the whole entry."""
        if not self.failures:
            self._note("apply", None, first)
        self._entry.run(partial(_record_failures, index=self._entry.index, count=len(self.failures)))

    def _run_once[T](self, step: Callable[[ApplyContext], T]) -> T:
        deferred: list[Step] = []

        def prepared(ctx: ApplyContext) -> T:
            ctx.deferred = deferred
            ctx.observe_clock(self.proposer_ms)
            return step(ctx)

        result = self._entry.run(prepared)
        self.deferred += deferred
        return result

    def _contain(self, operation: str, failed: StepFailed) -> bool:
        """Quarantine the job that caused a failure. Return whether a retry can have a different result."""
        if failed.subject is None:
            self._note(operation, None, failed)
            return False
        job_id = job_id_of(failed.subject)
        self._note(operation, job_id, failed)
        # No exception message: it may contain secrets, and it differs between library versions.
        reason = f"{type(failed.error).__name__} in {operation} at log index {self._entry.index}"
        if self._try(partial(quarantine_job, job_id=job_id, reason=reason)):
            self._try(partial(unschedule, job_id=job_id))
            self._try(partial(abort_parked, job_id=job_id))
            return True
        self._try(partial(abort_run, run_id=failed.subject))
        return False

    def _try[T](self, step: Callable[[ApplyContext], T]) -> T | None:
        try:
            return self._run_once(step)
        except StepFailed as failed:
            self._note("quarantine", None, failed)
            return None

    def _note(self, operation: str, job_id: str | None, failed: StepFailed) -> None:
        self.failures.append(ApplyFailure(self._entry.index, operation, job_id, failed.error))


def _record_failures(ctx: ApplyContext, *, index: int, count: int) -> None:
    ctx.transaction.put(LAST_FAILURE_KEY, U64.pack(index), db=ctx.tables.meta)
    ctx.count("commands_failed", count)


def last_confirmed_failure(transaction: Transaction, tables: Tables, after: int) -> int | None:
    """Return the index of the last failed entry if it is above `after` and confirmed, else None.

    A failure is confirmed once all live members report the same failure count. Until then, it may be caused by
    corruption of this replica, whose state must not be sent to others in a snapshot.
    """
    index = transaction.number(LAST_FAILURE_KEY, tables.meta)
    if index <= after:
        return None
    sessions = (decode_session(value) for _, value in transaction.cursor(db=tables.sessions))
    reported = {session.commands_failed for session in sessions if session.live and session.takes_buckets}
    return index if reported == {read_counters(transaction, tables).commands_failed} else None
