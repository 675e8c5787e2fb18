"""The logs of the attempts that task workers are running. Heartbeats bring their start, and the result all of it."""

import asyncio
from collections.abc import Sequence

from node.interface.tasks import TaskHeartbeat
from node.runlogs.live_log import LiveLog
from node.runlogs.store import RunLogs
from node.runlogs.truncated import split_at_marker
from node.service.core.base import BaseService, Dependencies
from statemachine.model.records import RunState

SILENT_S = 30.0
"""The time without a heartbeat after which the worker is taken to have died, or to use another node."""


def encoded(text: str | None) -> bytes:
    return (text or "").encode("utf-8", "replace")


class LiveOutput(BaseService):
    """The live logs of the runs that were taken through this node, which is where readers look for them."""

    def __init__(self, deps: Dependencies, *, logs: RunLogs) -> None:
        super().__init__(deps)
        self._logs = logs
        self._open: dict[tuple[str, int], tuple[LiveLog, asyncio.TimerHandle]] = {}

    def add(self, team: str, heartbeats: Sequence[TaskHeartbeat]) -> None:
        """Record the output in heartbeats that the cluster has accepted."""
        if not (self._open or any(beat.output for beat in heartbeats)):
            return
        with self._reads.open_at(0) as (view, _):
            runs = [view.run(beat.run_id) for beat in heartbeats]
        for beat, run in zip(heartbeats, runs, strict=True):
            is_own = run is not None and run.node == self._deps.identity.node and run.token == beat.fence_token
            if run is None or not is_own or run.state is not RunState.RUNNING:
                continue
            key = run.run_id, run.attempt
            if beat.output or key in self._open:
                log = self._continued(key, team, encoded(beat.output))
                self._open[key] = log, asyncio.get_running_loop().call_later(SILENT_S, self._drop, key)

    def finish(self, run_id: str, attempt: int, team: str, output: bytes) -> None:
        """Store the output of an attempt, from which the worker may have cut the middle."""
        log = self._continued((run_id, attempt), team, b"")
        rest = split_at_marker(output[log.total_bytes :])
        log.write(rest.head)
        if rest.cut_bytes:
            log.skip(rest.cut_bytes)
            log.write(rest.tail)
        self._logs.close(log)

    def _continued(self, key: tuple[str, int], team: str, output: bytes) -> LiveLog:
        if key in self._open:
            log, timer = self._open.pop(key)
            timer.cancel()
        else:
            log = self._logs.open(*key, team)
        log.write(output[log.total_bytes :])
        return log

    def _drop(self, key: tuple[str, int]) -> None:
        log, _ = self._open.pop(key)
        log.end()
        self._logs.discard(*key)
