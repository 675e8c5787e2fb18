"""Build attempts before they are due, and tell the executors about coming bursts.

Prefetching decides nothing: a claim that was left out is built when it is due, which only takes longer.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from itertools import islice

from executor.base.interface import Executor, PreparingExecutor
from node.base.config import WARM_UP_MS
from node.base.isolation import contain
from node.runner.assignment import AttemptBuilder, Callbacks, ClaimedAttempt
from node.runner.backlog import Slots
from node.runner.timers import ReleaseTimers
from node.runner.view import RunnerView
from statemachine.protocol.events import RunClaimed

PREFETCHED_BYTES_MAX = 256 * 1024 * 1024
"""Memory of the prefetched attempts: about 90,000 plain callbacks, or 40,000 with secrets and 1 KB of args."""
SLICE_MAX = 128
"""Claims that are prefetched per step: a few milliseconds of work."""
WARM_UP_CLAIMS_MIN = 8
"""Claims of one destination and release time that are worth a warm-up."""
WARM_UP_QUIET_SHARE = 0.25
"""The part of the remaining time that a warm-up waits for further claims. Its handshakes would slow their firing."""


class Prefetcher:
    """The attempts that were built ahead of time, and the claims that wait for that."""

    def __init__(
        self,
        builder: AttemptBuilder,
        *,
        callbacks: Callbacks,
        timers: ReleaseTimers,
        slots: Slots,
        is_small: Callable[[str | None], bool],
        executors: Mapping[str, Executor],
        claims_max: int,
    ) -> None:
        self._builder = builder
        self._callbacks = callbacks
        self._timers = timers
        self._slots = slots
        self._is_small = is_small
        self._executors = {kind: one for kind, one in executors.items() if isinstance(one, PreparingExecutor)}
        self.waiting: deque[RunClaimed] = deque(maxlen=claims_max)
        self._attempts: dict[str, ClaimedAttempt] = {}
        self._size_bytes = 0
        self._sample_token: str | None = None
        self._bursts: dict[int, int] = {}
        """The wall time of the next warm-up, for each release time that has had new attempts."""
        self.warm_up_ms: int | None = None
        """The wall time at which `warm_up` is next needed."""

    def check_signing_key(self) -> None:
        """Drop the prefetched attempts if the key of their completion tokens has been replaced."""
        sample = self._callbacks.completion_token("", 0)
        if sample != self._sample_token:
            self._sample_token = sample
            self._keep(())

    def prefetch(self, view: RunnerView, now_ms: int) -> None:
        """Build the attempts of up to SLICE_MAX waiting claims."""
        self.check_signing_key()
        for _ in range(min(len(self.waiting), SLICE_MAX)):
            claim = self.waiting.popleft()
            if claim.release_ms > now_ms and self._size_bytes < PREFETCHED_BYTES_MAX:
                with contextlib.suppress(Exception):  # The error recurs when the claim is due, and is reported.
                    self._add(self.build(view, claim), now_ms)
        self._plan_warm_up()

    def _add(self, attempt: ClaimedAttempt | None, now_ms: int) -> None:
        if attempt is None or attempt.args is not attempt.definition.job.args:
            return
        claim = attempt.claim
        attempt.prepare()
        self._attempts[claim.run_id] = attempt
        self._size_bytes += attempt.definition.size_bytes
        if attempt.kind in self._executors and self._timers.count(claim.release_ms) >= WARM_UP_CLAIMS_MIN:
            quiet_ms = int(WARM_UP_QUIET_SHARE * (claim.release_ms - now_ms))
            self._bursts[claim.release_ms] = max(claim.release_ms - WARM_UP_MS, now_ms + quiet_ms)
            attempt.tick_gap_ms()  # The result of a burst needs it.

    def build(self, view: RunnerView, claim: RunClaimed) -> ClaimedAttempt | None:
        """Like `AttemptBuilder.build`, but remove and return the prefetched attempt if there is one."""
        attempt = self._attempts.pop(claim.run_id, None)
        if attempt is not None:
            self._size_bytes -= attempt.definition.size_bytes
            if attempt.claim is claim:
                return attempt
        return self._builder.build(view, claim)

    def drop_ended(self) -> None:
        """Drop the prefetched attempts whose claims have ended without starting."""
        self._keep(attempt for attempt in self._attempts.values() if self._timers.contains(attempt.key))

    def _keep(self, attempts: Iterable[ClaimedAttempt]) -> None:
        self._attempts = {attempt.claim.run_id: attempt for attempt in attempts}
        self._size_bytes = sum(attempt.definition.size_bytes for attempt in self._attempts.values())

    def warm_up(self, view: RunnerView, now_ms: int) -> None:
        """Tell the executors about the bursts that are released within WARM_UP_MS."""
        for release_ms in [key for key, at_ms in self._bursts.items() if at_ms <= now_ms]:
            del self._bursts[release_ms]
            try:
                if release_ms > now_ms:
                    self._warm_up(view, release_ms, (release_ms - now_ms) / 1000)
            except Exception as error:
                contain("attempt", "the warm-up for a burst", error)
        self._plan_warm_up()

    def _plan_warm_up(self) -> None:
        self.warm_up_ms = min(self._bursts.values(), default=None)

    def _warm_up(self, view: RunnerView, release_ms: int, in_s: float) -> None:
        for kind, executor in self._executors.items():
            by_destination: dict[str | None, list[tuple[str, object, bool]]] = {}
            is_granted: dict[str, bool] = {}
            for claim in islice(self._timers.upcoming(release_ms), self._slots.team_max(kind)):
                if (one := self._attempts.get(claim.run_id)) is None or one.kind != kind:
                    continue
                if one.team not in is_granted:
                    is_granted[one.team] = view.missing_grant(one.definition.job) is None
                if is_granted[one.team] and one.definition.prepared is not None:
                    by_destination.setdefault(one.definition.destination, []).append(
                        (one.team, one.definition.prepared, one.tolerates_loss)
                    )
            calls: list[tuple[str, object, bool]] = []
            for destination, found in by_destination.items():
                if len(found) >= WARM_UP_CLAIMS_MIN and not self._is_small(destination):
                    calls += found
            if calls:
                executor.warm_up(calls, in_s)
