"""Reconcile this node's claims with the replicated state, when a session opens and then periodically.

This makes lost events harmless: missing claims are added, revoked claims are dropped, and stop requests are applied.
"""

import asyncio
from collections.abc import Callable, Iterable

from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.tasks import Wakeup
from node.runner.timers import ClaimKey, Reconciled, ReleaseTimers
from node.runner.view import RunnerSource, RunnerView
from statemachine.dispatch.dispatcher import claim_event
from statemachine.protocol.events import RunClaimed

SLICE_MAX = 2_000
"""Claims to read before yielding to the event loop."""
SLEEP_RATIO = 50
"""Minimum ratio of sleep to work between reconciliations."""


class Reconciliation:
    """The reconciliation loop. `notify` receives each result; `wake` triggers a pass at once."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        source: RunnerSource,
        clock: Clock,
        timers: ReleaseTimers,
        notify: Callable[[Reconciled], None],
    ) -> None:
        self._config = config
        self._source = source
        self._clock = clock
        self._timers = timers
        self._notify = notify
        self._wakeup = Wakeup()

    def wake(self) -> None:
        self._wakeup.wake()

    async def run(self) -> None:
        sleep_s = 0.0
        while True:
            await self._wakeup.sleep(max(self._config.reconcile_every_s, sleep_s))
            started_s = self._clock.monotonic()
            await self._reconcile()
            sleep_s = SLEEP_RATIO * (self._clock.monotonic() - started_s)

    async def _reconcile(self) -> None:
        session = self._timers.session
        if session is None:
            return
        with self._source.read_view() as view:
            index = view.applied_index()
            shown: set[ClaimKey] = set()
            unknown: list[RunClaimed] = []
            for number, (run_id, token) in enumerate(view.claims_of(self._config.node, session), start=1):
                key = ClaimKey(run_id, token)
                shown.add(key)
                if not self._timers.contains(key):
                    unknown.extend(_claims_of_run(view, key))
                if number % SLICE_MAX == 0:
                    await asyncio.sleep(0)
            stopped = [ClaimKey(run_id, token) for run_id, token in view.stops_of(self._config.node, session)]
        if session == self._timers.session:
            self._notify(Reconciled(index=index, shown=shown, unknown=unknown, stopped=stopped))


def _claims_of_run(view: RunnerView, key: ClaimKey) -> Iterable[RunClaimed]:
    """Rebuild a claim's event from its run record."""
    run = view.run(key.run_id)
    return [claim_event(run)] if run is not None and run.token == key.token else []
