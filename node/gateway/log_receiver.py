"""Store the output that a worker sends in this member's run logs.

The state does not record which member has a log, because that would enlarge every run. A reader asks all members.
"""

from node.base.worker_protocol import Output, ProtocolError
from node.runlogs.live_log import LiveLog
from node.runlogs.store import RunLogs
from statemachine.model.records import Run, RunState, Token
from statemachine.model.workers import WorkerSession, may_hold
from statemachine.reader import StateReader


class LogReceiver:
    """The open run logs of one worker connection."""

    def __init__(self, node: str, token: Token, *, logs: RunLogs, reader: StateReader) -> None:
        self._node = node
        self._token = token
        self._logs = logs
        self._reader = reader
        self._open: dict[tuple[str, int], LiveLog] = {}

    async def write(self, output: Output) -> None:
        """Append a piece. Output of an attempt that the worker does not hold is ignored. Raises ProtocolError."""
        key = output.run_id, output.attempt
        log = self._open.get(key)
        if log is not None and not output.offset and (run := self._held_run(*key)) is not None and run.is_remote:
            log = None  # The worker has taken over its own attempt, and starts the log again.
        if log is None:
            run = None if output.offset else self._held_run(*key)
            if run is None:
                return
            if run.is_remote:  # The worker that it was taken from may still be connected.
                self._logs.discard(*key)
            elif output.is_repeat or run.attempt_lease is not None:  # A restarted worker sends the output again too.
                await self._logs.discard_unfinished(*key)
            log = self._open[key] = self._logs.open(*key, run.team)
        if output.offset != log.total_bytes:
            if output.offset < log.total_bytes:
                raise ProtocolError("output is out of order")
            log.skip(output.offset - log.total_bytes)
        log.write(output.data)
        if output.is_last:
            self._logs.close(self._open.pop(key))

    def close_revoked(self) -> None:
        """Store the logs of attempts whose claims have ended, so that a worker cannot keep them open."""
        for key in [key for key in self._open if self._held_run(*key) is None]:
            with self._reader.read_view() as view:
                run = view.run(key[0])
            self._logs.close(self._open.pop(key), upload=run is None or not run.is_remote)  # It was taken over.

    def close(self) -> None:
        """Store the unfinished logs. They are not uploaded, because another member may receive them in full."""
        while self._open:
            self._logs.close(self._open.popitem()[1], upload=False)

    def _held_run(self, run_id: str, attempt: int) -> Run | None:
        with self._reader.read_view() as view:
            run, session = view.run(run_id), view.session(self._node)
        if not isinstance(session, WorkerSession) or session.token_id != self._token.token_id:
            return None
        if run is None or (run.node, run.attempt) != (self._node, attempt) or not may_hold(self._token, run):
            return None
        return run if run.state in (RunState.CLAIMED, RunState.RUNNING) else None
