"""The run log service."""

from collections.abc import AsyncIterator

from node.interface.errors import LogElsewhere, LogLost, LogOnMembers, LogStoreUnavailable, NotFound, Unavailable
from node.interface.runs import LogPiece, RunLog
from node.runlogs.replay import replay
from node.runlogs.store import RunLogs
from node.runlogs.truncated import TruncatedLog
from node.service.core.base import BaseService, Dependencies
from node.service.search.history import RunHistory
from statemachine.model.records import (
    AttemptOutcome,
    Run,
    RunState,
)
from statemachine.model.targets import REMOTE_TYPES
from statemachine.model.workers import WorkerSession
from statemachine.store.keys import kind_of_lane


class Logs(BaseService):
    """The run logs on this node or, with `archived`, in the log store.

    Both methods raise LogElsewhere if another node has the log, NotFound for an unknown attempt or an expired log,
    and LogStoreUnavailable if the log store is needed and fails. For a worker's attempt they raise LogOnMembers,
    unless this node has the whole log or `local` asks for whatever it has.
    """

    def __init__(self, deps: Dependencies, *, history: RunHistory, logs: RunLogs) -> None:
        super().__init__(deps)
        self._history = history
        self._logs = logs

    async def read(
        self,
        run_id: str,
        *,
        attempt: int | None = None,
        bytes_max: int | None = None,
        archived: bool = False,
        local: bool = False,
    ) -> RunLog:
        """Return an attempt's output, cut to `bytes_max`. The default is the running attempt, or else the latest."""
        run = await self.get_run(run_id)
        latest = run.attempts[-1].attempt if run.attempts and run.state is not RunState.RUNNING else run.attempt
        attempt = attempt or latest
        log = await self._stored_log(run, attempt, archived=archived, local=local)
        if log is None:
            return RunLog(attempt=attempt, output=b"")
        if bytes_max is not None:
            log = log.shortened(bytes_max)
        return RunLog(attempt=attempt, output=log.text(), cut_bytes=log.cut_bytes)

    async def follow(
        self, run_id: str, *, attempt: int, offset: int = 0, archived: bool = False, local: bool = False
    ) -> AsyncIterator[LogPiece]:
        """Yield an attempt's output from byte `offset` until it ends."""
        run = await self.get_run(run_id)
        is_live = False
        if not archived and (self._logs.is_live(run_id, attempt) or not self._ran_on_worker(run, attempt)):
            async for piece in self._logs.follow(run_id, attempt, offset):
                is_live = True
                yield piece
        if not is_live:
            async for piece in replay(lambda: self._stored_log(run, attempt, archived=archived, local=local), offset):
                yield piece

    async def get_run(self, run_id: str) -> Run:
        """Return the run from a linearizable read or, without a quorum, a local one, so that logs stay readable."""
        try:
            return (await self._history.get(run_id))[0]
        except Unavailable:
            return (await self._history.get(run_id, "local"))[0]

    async def _stored_log(self, run: Run, attempt: int, *, archived: bool, local: bool) -> TruncatedLog | None:
        """Return the log from the local disk or else the log store, or None if there was no output.

        Raise LogElsewhere if another node has it, NotFound or LogLost if it is missing, and LogStoreUnavailable.
        """
        ended = next((item for item in run.attempts if item.attempt == attempt), None)
        if not archived:
            log = await self._logs.read(run.run_id, attempt)
            if self._ran_on_worker(run, attempt):
                log = self._checked_worker_log(
                    log, run.run_id, attempt, None if ended is None else ended.log_bytes, local=local
                )
            elif log is None or _may_have_moved(run):
                self._check_is_local(run, attempt)
            if log is not None:
                return log
        try:
            log = await self._logs.read_archived(run.run_id, attempt)
        except LogStoreUnavailable:
            if ended is not None and ended.log_bytes != 0:
                raise
            log = None  # An unfinished or silent attempt does not depend on the store.
        if log is not None or (ended is not None and ended.log_bytes == 0):
            return log
        if archived:
            raise NotFound(f"The log store has no log of attempt {attempt} of run {run.run_id}.")
        self._logs.check_not_expired(run.run_id, run.finished_ms)
        if ended is None:
            return None
        subject, node = f"attempt {attempt} of run {run.run_id}", self._deps.identity.node
        # The state does not record which members received a worker's output, so this node must not name itself.
        is_worker = self._ran_on_worker(run, attempt)
        holder = f"the member that worker {ended.node} was connected to" if is_worker else f"node {node}"
        if ended.outcome is AttemptOutcome.LOST:
            raise LogLost(f"There is no log of {subject} on {holder}. The attempt was lost, and so was its output.")
        is_latest = attempt == run.attempt
        if size := ended.log_bytes or (run.log_bytes if is_latest else None):
            raise LogLost(
                f"The log of {subject} ({size} bytes) is no longer on {holder}: its data directory was replaced, "
                "the log was evicted (--log-mib), or it could not be written. Use --log-store to keep logs."
            )
        return None

    def _ran_on_worker(self, run: Run, attempt: int) -> bool:
        node = _log_node(run, attempt)
        if node is None or node == self._deps.identity.node:
            return False
        with self._reads.open_at(0) as (view, _):
            session = view.session(node)
        return session is None or isinstance(session, WorkerSession)  # Only workers are ever forgotten.

    def _checked_worker_log(
        self, log: TruncatedLog | None, run_id: str, attempt: int, size: int | None, *, local: bool
    ) -> TruncatedLog | None:
        """Return `log` unless it is known to be only the start of one of `size` bytes. Raise LogOnMembers."""
        is_whole = log is not None and size is not None and log.total_bytes >= size
        if is_whole or (log is not None and self._logs.is_live(run_id, attempt)):
            return log
        if not local and size != 0:
            detail = f"The log of attempt {attempt} of run {run_id} is on the members that its worker was connected to."
            raise LogOnMembers(detail, members=self._deps.log.status.members)
        return log if size is None else None

    def _check_is_local(self, run: Run, attempt: int) -> None:
        """Raise unless this node ran the attempt or received its output in a completion."""
        node = _log_node(run, attempt)
        if node is None and run.fan_out is not None:  # A redriven run can have attempts from before it was a parent.
            raise NotFound(f"Run {run.run_id} has no log of its own. Each of its node runs has one.")
        if node is None:
            raise NotFound(f"Run {run.run_id} has no attempt {attempt}.")
        if node != self._deps.identity.node:
            raise LogElsewhere(f"The log of attempt {attempt} of run {run.run_id} is on node {node}.", node=node)


def _log_node(run: Run, attempt: int) -> str | None:
    finished_on = next((item.log_node or item.node for item in run.attempts if item.attempt == attempt), None)
    return finished_on or (run.node if attempt == run.attempt else None)


def _may_have_moved(run: Run) -> bool:
    """Return whether another node may have taken over an attempt, so that a log on this node is only its start."""
    return bool(run.lane) and kind_of_lane(run.lane) in REMOTE_TYPES
