"""Reconcile this node's claims with the replicated state, when a session opens and then periodically.

This makes lost events harmless: missing claims are added, revoked claims are dropped, stop requests are applied, and
the claims of changed jobs are withdrawn.
"""

import asyncio
from collections.abc import Callable

from node.base.config import NodeConfig
from node.base.isolation import contain
from node.base.right_of_way import RightOfWay
from node.base.tasks import Wakeup
from node.runner.timers import ClaimKey, Reconciled, ReleaseTimers, Superseded
from node.runner.view import RunnerSource, RunnerView
from statemachine.dispatch.dispatcher import claim_event
from statemachine.model.records import Run
from statemachine.protocol.events import RunClaimed

SLICE_MAX = 2_000
"""Claims to read before yielding to the event loop."""
SLEEP_PER_CLAIM_S = 0.001
"""Least time between two passes, for each claim that the first has read. A burst's claims are then read about once."""


class Reconciliation:
    """The reconciliation loop. `notify` receives each result."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        source: RunnerSource,
        right_of_way: RightOfWay,
        timers: ReleaseTimers,
        notify: Callable[[Reconciled], None],
    ) -> None:
        self._config = config
        self._source = source
        self._right_of_way = right_of_way
        self._timers = timers
        self._notify = notify
        self._wakeup = Wakeup()
        self._has_missed_events = False

    def recover_events(self) -> None:
        """Make a pass at once, which also reads the jobs of the known claims. A periodic pass reads only new claims."""
        self._has_missed_events = True
        self._wakeup.wake()

    async def run(self) -> None:
        claims = 0
        while True:
            await self._wakeup.sleep(max(self._config.reconcile_every_s, claims * SLEEP_PER_CLAIM_S))
            can_wait = self._right_of_way.is_held and not self._has_missed_events
            claims = 0 if can_wait else await self._reconcile()

    async def _reconcile(self) -> int:
        """Return the number of claims that the session has."""
        session = self._timers.session
        if session is None:
            return 0
        reads_all, self._has_missed_events = self._has_missed_events, False
        with self._source.read_view() as view:
            index = view.applied_index()
            shown: set[ClaimKey] = set()
            unknown: list[RunClaimed] = []
            superseded: list[Superseded] = []
            for number, (run_id, token) in enumerate(view.claims_of(self._config.node, session), start=1):
                key = ClaimKey(run_id, token)
                shown.add(key)
                is_unknown = not self._timers.contains(key)
                run = view.run(run_id) if is_unknown or reads_all else None
                if run is not None and run.token == token:
                    superseded += _changes_since(view, run)
                    if is_unknown:
                        unknown.append(claim_event(run))
                if number % SLICE_MAX == 0:
                    await asyncio.sleep(0)
            stopped = [ClaimKey(run_id, token) for run_id, token in view.stops_of(self._config.node, session)]
        if session == self._timers.session:
            self._notify(Reconciled(index=index, shown=shown, unknown=unknown, stopped=stopped, superseded=superseded))
        return len(shown)


def _changes_since(view: RunnerView, run: Run) -> list[Superseded]:
    """Rebuild the event of a change to the run's job. It may have arrived before the timers had the claim."""
    try:
        version = view.superseded_by(run)
    except Exception as error:  # A damaged job must not keep the other claims from starting.
        contain("attempt", f"run {run.run_id}", error)
        return []
    return [] if version is None else [Superseded(job_id=run.job_id, version=version)]
