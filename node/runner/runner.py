"""The runner: renews the session, releases claims, starts attempts and reports results.

One loop both starts attempts and renews the session. If it hangs, the session expires, so a node cannot keep its claims
without running them.

Members and workers (node/worker) both run this loop.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from executor.base.interface import Executor, Outcome, OutcomeKind, Remote
from executor.base.watchdog import Stall
from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.isolation import contain
from node.base.right_of_way import RightOfWay
from node.base.tasks import Wakeup
from node.runner.assignment import AttemptBuilder, Callbacks, ClaimedAttempt
from node.runner.attempts import STARTS_PER_STEP, Attempts
from node.runner.buffered_log import AttemptLogs, BufferedLog
from node.runner.leases import AttemptLeases
from node.runner.outcomes import Success, internal_error_report, report_of
from node.runner.prefetch import Prefetcher
from node.runner.reconciliation import Reconciliation
from node.runner.reporter import Report, Reporter
from node.runner.target_secrets import SecretSource
from node.runner.timers import (
    Claimed,
    ClaimKey,
    Finished,
    Paused,
    Reconciled,
    ReleaseTimers,
    SessionLost,
    ShuttingDown,
    Stopped,
    Superseded,
    TimerEvent,
)
from node.runner.view import RunnerSource
from node.session.lease import (
    Ended,
    KillAll,
    KillUnleased,
    Open,
    Renew,
    SessionAction,
    SessionEvent,
    SessionKeeper,
    SetDraining,
    Shutdown,
)
from node.session.lease_client import BaseSessionClient
from node.telemetry.metrics import AttemptMetrics
from raftlog.base.interface import Proposer
from statemachine.model.job_spec import TIMEOUT_S_MAX
from statemachine.model.limits import DETAIL_LENGTH_MAX, STALL_MIN_MS
from statemachine.model.records import Job, Session, SkipReason, Team, has_concurrency_limit
from statemachine.protocol.commands import Abandon, AbandonCause, AnyReply, ReportStall, Start, Withdraw
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import kind_of_lane
lazy from node.runner.tracing import AttemptTracer

DRAIN_ACK_TIMEOUT_S = 1.0
"""Time allowed at shutdown for the cluster to acknowledge the drain."""
BUCKETS_MOVED_TIMEOUT_S = 1.0
"""Time allowed at shutdown for the leader to move this node's buckets."""
BUCKETS_MOVED_POLL_S = 0.02
HAND_OVER_AFTER_S = 3.0
"""Time that commands and containers get to finish at shutdown, so that short ones do not depend on a restart."""
SHUTDOWN_STEP_S = 1.0
"""Time allowed at shutdown for each of: killed attempts to exit, reports to commit, and the session to end."""
REPORT_STEPS_MAX = 10
"""Periods of SHUTDOWN_STEP_S for which reports can delay a shutdown, if they keep committing."""
SIGKILL_WAIT_S = 3.0
"""Time allowed at shutdown for commands and containers to exit after SIGKILL."""
FLUSH_REPORTS_S = 1.0
"""Time for which pending reports delay a new session. Longer than the reporter's retry interval."""
BURST_STARTS = 256
"""A node is sending a burst while it starts this many attempts a second and as many wait. It then holds results."""
BURST_HOLD_MS = 10_000
"""Time after a run's release until which the largest burst may hold its result. See also the reporter's ROUND_S_MAX."""
TICK_GAP_DIVISOR = 4
"""A result is held for at most this fraction of the time to its job's next tick, which may have to wait for it."""
OVERLAP_GAP_MIN_MS = 60_000
"""The result of a job with a concurrency limit is not held at all if its next tick is due sooner than this."""

logger = logging.getLogger(__name__)


class Runner:
    """The execution side of a node. `run` continues until cancelled; call `drain` first for a graceful shutdown."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        log: Proposer,
        source: RunnerSource,
        executors: Mapping[str, Executor],
        logs: AttemptLogs,
        clock: Clock,
        random: Callable[[], float],
        metrics: AttemptMetrics,
        session_client: BaseSessionClient,
        secrets: SecretSource,
        callbacks: Callbacks,
        tracer: AttemptTracer | None = None,
        right_of_way: RightOfWay | None = None,
    ) -> None:
        self._config = config
        self._log = log
        self._source = source
        self._clock = clock
        self._random = random
        self._metrics = metrics
        self._session_client = session_client
        self._keeper = SessionKeeper(config.cluster, is_member=bool(config.raft))
        self._timers = ReleaseTimers()
        self._callbacks = callbacks
        self._burst_starts = 0
        self._burst_until_s = float("-inf")
        self._in_burst = False
        self._right_of_way = right_of_way or RightOfWay(clock.monotonic)
        self._results_first = RightOfWay(clock.monotonic)
        self.leases = AttemptLeases(config, executors)
        self._reporter = Reporter(log, self._on_response, timeout_s=config.propose_timeout_s)
        http_slots = {"http": config.connections_max} if config.connections_max < config.slots else {}
        self.attempts = Attempts(
            slots=config.slots,
            kind_slots={**http_slots, **config.kind_slots},
            start_report_after_s=config.start_report_after_s,
            clock=clock,
            executors=executors,
            sink=self,
            logs=logs,
            may_start=self.may_start,
            secrets=secrets,
            missing_grant=self._missing_grant,
            commit_id=source.commit_id,
            tracer=tracer,
        )
        self._builder = AttemptBuilder(
            callbacks, self.attempts.secrets, executors=executors, drift_fraction=config.cluster.drift_fraction
        )
        self._prefetcher = Prefetcher(
            self._builder,
            callbacks=callbacks,
            timers=self._timers,
            slots=self.attempts.slots,
            is_small=self.attempts.backlog.is_small,
            executors=executors,
            claims_max=config.ahead,
        )
        self._session_events: list[SessionEvent] = []
        self._timer_events: list[TimerEvent] = []
        self._wakeup = Wakeup()
        self.reconciliation = Reconciliation(
            config=config,
            source=source,
            right_of_way=self._right_of_way,
            timers=self._timers,
            notify=self._on_reconciled,
        )
        self._return_blocked_s = float("-inf")
        self._returning: set[ClaimKey] = set()
        self._ending_session = False
        self._drain_by_s: float | None = None

    # Events

    @property
    def session(self) -> int | None:
        """The current session's incarnation, or None."""
        return self._keeper.incarnation

    @property
    def has_had_session(self) -> bool:
        return self._keeper.acknowledged_s > float("-inf")

    @property
    def is_reporting_burst(self) -> bool:
        """Whether a sent burst's results should go first for now. Their calls would be repeated after a crash."""
        return self._results_first.is_held

    def may_start(self) -> bool:
        """Return whether the lease allows an attempt to start now."""
        return self._keeper.may_start(self._clock.boottime())

    def on_claimed(self, index: int, claims: Sequence[RunClaimed]) -> None:
        self._timer_events.extend(Claimed(index=index, claim=claim) for claim in claims)
        now_ms = self._clock.wall_ms()
        self._prefetcher.waiting.extend(claim for claim in claims if claim.release_ms > now_ms)
        self._wakeup.wake()

    def on_superseded(self, job_id: str, version: int) -> None:
        """Withdraw the job's unstarted claims of versions before `version`."""
        self._timer_events.append(Superseded(job_id=job_id, version=version))
        self._wakeup.wake()

    def on_stop_requested(self, key: ClaimKey) -> None:
        """Stop a claim's attempt, or withdraw the claim if it has not started."""
        self._timer_events.append(Stopped(key=key))
        self._wakeup.wake()

    def on_withdraw_requested(self, key: ClaimKey) -> None:
        """Withdraw a claim, unless it is already due."""
        self._timer_events.append(Stopped(key=key, kills=False))
        self._wakeup.wake()

    def on_paused(self) -> None:
        """Withdraw all unstarted claims, because the cluster was paused."""
        self._timer_events.append(Paused())
        self._withdraw([attempt.claim for attempt in self.attempts.remove_waiting(lambda attempt: True)], None)
        self._wakeup.wake()

    def set_draining(self, on: bool, deadline_s: float | None = None) -> None:
        """Stop or resume starting attempts. After `deadline_s` seconds, the running ones go to other nodes too."""
        self._drain_by_s = self._clock.monotonic() + deadline_s if on and deadline_s is not None else None
        if on:
            self._withdraw_unstarted()  # With jitter or before a burst, runs are claimed minutes ahead.
        elif not self._keeper.shutting_down:
            self._timer_events.append(ShuttingDown(on=False))
        self.on_session_event(SetDraining(on=on))

    def report_stall(self, stall: Stall) -> None:
        """Quarantine the job whose work stalled this node, so that it stalls no other."""
        if stall.subject is not None:
            reason = f"stalled node {self._config.node} in {stall.function}"[:DETAIL_LENGTH_MAX]
            report = ReportStall(now_ms=self._clock.wall_ms(), run_id=stall.subject, reason=reason)
            self._reporter.report(report, lambda report, reply: None, stall.tenant)

    def on_session_event(self, event: SessionEvent) -> None:
        self._session_events.append(event)
        self._wakeup.wake()

    def on_session_ended(self, incarnation: int) -> None:
        self.on_session_event(Ended(incarnation=incarnation))

    def on_snapshot_installed(self) -> None:
        """Recover the events that a snapshot install skipped. A snapshot older than this session does not end it."""
        with self._source.read_view() as view:
            session, pause = view.session(self._config.node), view.scheduling().pause
        if pause is not None:
            self.on_paused()
        held = self._keeper.incarnation
        if held is not None and session is not None and _has_ended(held, session):
            self.on_session_ended(held)
        self.reconciliation.recover_events()

    def _on_reconciled(self, event: Reconciled) -> None:
        with self._source.read_view() as view:
            self.leases.drop_unclaimed(view)
        self._prefetcher.drop_ended()
        self._builder.targets.expire(self._clock.wall_ms())
        self._timer_events.append(event)
        self._timer_events.extend(Stopped(key=key) for key in event.stopped)
        self._timer_events.extend(event.superseded)
        self._wakeup.wake()

    # Main loop

    async def run(self) -> None:
        """Run until cancelled. Any exception is a broken invariant and must stop the node."""
        while True:
            await self._wakeup.sleep(self.step())

    def step(self) -> float:
        """Renew, start and report once. Return the seconds until the next step."""
        now_s = self._clock.boottime()
        self._kill_expired(now_s)
        session_events, self._session_events = self._session_events, []
        self._act(self._keeper.step(now_s, session_events))
        self.leases.renew(self._keeper.acknowledged_s)
        self._follow_session()
        self._enforce_drain_deadline()
        events, self._timer_events = self._timer_events, []
        self._withdraw_superseded(events)
        # While fenced, pass time 0: the timers still process events, but no claim becomes due.
        due = self._timers.step(self._clock.wall_ms() if self.may_start() else 0, events)
        self._adopt(due.adopted, now_s)
        self._stop_attempts(events)
        self._withdraw(due.superseded, SkipReason.SUPERSEDED)
        self._withdraw(due.stopped, None)
        self._withdraw(due.returned, None)
        self._take(due.start)
        for attempt in self.attempts.remove_late():
            if attempt.arrived_due or attempt.start_by_ms == attempt.claim.start_by_ms:
                self.missed(attempt.claim)
            else:  # It has spent its group's whole start window here, so an earlier claim would not have helped.
                self._withdraw([attempt.claim], None)
        starts = self.attempts.step(self._log.load.lag_s)
        self._note_burst(now_s, starts)
        if starts < STARTS_PER_STEP:
            self._return_blocked(now_s)
        self._reporter.release(self._clock.monotonic(), self._in_burst)
        self._prefetch()
        return self._sleep_s(now_s) if starts < STARTS_PER_STEP else 0.0

    def _note_burst(self, now_s: float, starts: int) -> None:
        self._burst_starts = (
            self._burst_starts + starts if self.attempts.waiting + starts >= BURST_STARTS else BURST_STARTS - 1
        )
        if self._burst_starts >= BURST_STARTS:
            self._burst_starts, self._burst_until_s = 0, now_s + 1
        self._in_burst = now_s < self._burst_until_s and not self._keeper.shutting_down and self.may_start()
        self._right_of_way.update(is_needed=self._in_burst)
        has_burst_results = len(self._reporter) > max(self._config.slots, BURST_STARTS)  # Due claims are fewer.
        self._results_first.update(is_needed=has_burst_results and not self._in_burst)

    def _return_blocked(self, now_s: float) -> None:
        """Withdraw the claims that have no slot, because another node may be free. A burst fills those too.

        One batch is withdrawn at a time. A claim that waits for a busy log can start neither here nor elsewhere.
        """
        is_due = now_s >= self._return_blocked_s and not self._returning
        if self.attempts.waiting and not self._in_burst and is_due and self.may_start():
            self._return_blocked_s = now_s + self._config.step_every_s
            blocked = self.attempts.remove_blocked(BURST_STARTS)
            self._returning = {attempt.key for attempt in blocked}
            self._withdraw([attempt.claim for attempt in blocked], None)

    def _prefetch(self) -> None:
        """Read and prepare the jobs of some claims that are not due yet. Starts during a burst are more urgent."""
        prefetcher = self._prefetcher
        if prefetcher.waiting and not self._in_burst:
            with self._source.read_view() as view:
                prefetcher.prefetch(view, self._clock.wall_ms())
        if prefetcher.warm_up_ms is not None and prefetcher.warm_up_ms <= (now_ms := self._clock.wall_ms()):
            with self._source.read_view() as view:
                prefetcher.warm_up(view, now_ms)

    def _missing_grant(self, job: Job) -> str | None:
        with self._source.read_view() as view:
            return view.missing_grant(job)

    def _act(self, actions: Iterable[SessionAction]) -> None:
        for action in actions:
            match action:
                case Open() | Renew():
                    self._session_client.call(action, self.on_session_event)
                case KillAll():
                    self._kill(action)
                case KillUnleased():
                    asyncio.get_running_loop().call_later(self._config.late_result_grace_s, self._kill_unleased)

    def _kill_unleased(self) -> None:
        """Kill the attempts that rely on the member lease, unless a renewal was acknowledged in the grace period."""
        if self._keeper.may_run(self._clock.boottime()):
            return
        if killed := self.attempts.kill("lease_expired", lambda attempt: not self.leases.is_granted(attempt.key)):
            logger.warning("killing %d attempts: no renewal was acknowledged in time; their runs are requeued", killed)

    def _kill(self, action: KillAll) -> None:
        if not self._ending_session:
            logger.warning("session %d lapsed: %s", action.incarnation, action.reason)
        self._timer_events.append(SessionLost(incarnation=action.incarnation))
        unstarted = self.attempts.remove_waiting(lambda attempt: attempt.claim.session == action.incarnation)
        # Withdraw the unstarted claims, so that those with a committed start are not counted as lost attempts. This
        # works only if the withdrawal arrives before the session ends.
        self._withdraw([attempt.claim for attempt in unstarted if attempt.claim.commit_start], None)
        self._kill_soon(
            "session_replaced",
            lambda attempt: attempt.claim.session == action.incarnation and not self.leases.is_granted(attempt.key),
        )

    def _kill_expired(self, now_s: float) -> None:
        if expired := self.leases.pop_expired(now_s):
            logger.warning("the leases of %d attempts expired: no renewal was acknowledged for lease_s", len(expired))
            self._kill_soon("lease_expired", lambda attempt: attempt.key in expired)

    def _kill_soon(self, cause: AbandonCause, matches: Callable[[ClaimedAttempt], bool]) -> None:
        """Kill after a short delay, so that results that arrived during a process pause are still read and reported."""
        asyncio.get_running_loop().call_later(self._config.late_result_grace_s, self.attempts.kill, cause, matches)

    def _enforce_drain_deadline(self) -> None:
        if self._drain_by_s is not None and self._clock.monotonic() >= self._drain_by_s:
            self._drain_by_s = None
            if stopped := self.attempts.kill("node_drained"):
                logger.warning("drain deadline reached: stopping %d attempts; their runs are requeued", stopped)

    def _withdraw_unstarted(self) -> None:
        self._timer_events.append(ShuttingDown())
        self._withdraw([attempt.claim for attempt in self.attempts.remove_waiting(lambda attempt: True)], None)

    def _adopt(self, claims: Sequence[RunClaimed], now_s: float) -> None:
        """Attach to the attempts that earlier starts of this node left running, and give up those that are gone."""
        for claim in claims:
            try:
                self._adopt_one(claim, now_s)
            except Exception as error:
                self.crashed(claim, error)
        for claim in self.leases.pop_missing(now_s):
            self.lost(claim, "session_replaced")

    def _adopt_one(self, claim: RunClaimed, now_s: float) -> None:
        if claim.attempt_lease is not None and claim.attempt_lease.remote is not None:
            self._take_over(claim, claim.attempt_lease.remote)
            return
        with self._source.read_view() as view:
            run = view.run(claim.run_id)
            survivor = self.leases.adopt(claim, None if run is None else kind_of_lane(run.lane), now_s)
            if survivor is None:
                return
            attempt = self._builder.build_started(view, claim, survivor.kind)
        logger.info("re-attached to attempt %d of run %s", claim.attempt, claim.run_id, extra=attempt.log_fields)
        self.attempts.attach(attempt, survivor.attempt.started_ms)

    def _take_over(self, claim: RunClaimed, handle: str) -> None:
        with self._source.read_view() as view:
            run = view.run(claim.run_id)
            if run is None or run.token != claim.token or run.started_ms is None:
                self._timer_events.append(Finished(key=ClaimKey(claim.run_id, claim.token)))
                return
            defined = self._builder.build(view, claim)
            attempt = defined or self._builder.build_started(view, claim, "kubernetes")
            is_barred = view.scheduling().pause is not None or view.missing_grant(attempt.definition.job) is not None
        # A Job that cannot be found may have run and been deleted.
        may_create = defined is not None and not is_barred and run.delivery == "at_least_once"
        attempt.remote = Remote(handle=handle, is_takeover=True, may_create=may_create)
        if run.stop is not None:
            attempt.remote.stop.set()
        # Without the definition, the Job's own deadline still applies.
        timeout_s = TIMEOUT_S_MAX if defined is None else attempt.assignment(run.started_ms).timeout_s
        logger.info("took over attempt %d of run %s", claim.attempt, claim.run_id, extra=attempt.log_fields)
        self.attempts.take_over(attempt, run.started_ms, timeout_s - (self._clock.wall_ms() - run.started_ms) / 1000)

    def _follow_session(self) -> None:
        """Reconcile when a session opens, because it may have received claims before this node saw the response."""
        if self._keeper.incarnation is not None and self._keeper.incarnation != self._timers.session:
            self._timers.open(self._keeper.incarnation)
            logger.info("opened session %d", self._keeper.incarnation)
            self.reconciliation.recover_events()

    def _take(self, claims: Sequence[RunClaimed]) -> None:
        if not claims:
            return
        attempts: list[ClaimedAttempt] = []
        lost: list[RunClaimed] = []
        teams: dict[str, Team] = {}
        self._prefetcher.check_signing_key()
        with self._source.read_view() as view:
            if view.scheduling().pause is not None:  # the event is only a hint
                self._withdraw(claims, None)
                return
            api_urls = self._callbacks.api_urls(view)
            for claim in claims:
                try:
                    attempt = self._prefetcher.build(view, claim)
                    if claim.team not in teams:
                        teams[claim.team] = view.team(claim.team) or Team(team=claim.team)
                except Exception as error:
                    self.crashed(claim, error)
                    continue
                if attempt is None:
                    lost.append(claim)
                    continue
                team = teams[claim.team]
                attempt.weight, attempt.arrived_due = team.weight, attempt.key in self._timers.arrived_due
                attempt.api_urls, attempt.notify = api_urls, attempt.definition.job.notify or team.notify
                attempts.append(attempt)
        self._withdraw(lost, SkipReason.SUPERSEDED)
        self.attempts.take(attempts)

    def _withdraw_superseded(self, events: Iterable[TimerEvent]) -> None:
        versions = {event.job_id: event.version for event in events if isinstance(event, Superseded)}
        if versions:
            given_up = self.attempts.remove_waiting(
                lambda attempt: attempt.claim.job_version < versions.get(attempt.claim.job_id, 0)
            )
            self._withdraw([attempt.claim for attempt in given_up], SkipReason.SUPERSEDED)

    def _stop_attempts(self, events: Iterable[TimerEvent]) -> None:
        keys = {event.key for event in events if isinstance(event, Stopped) and event.kills}
        if keys:
            self._withdraw([attempt.claim for attempt in self.attempts.stop(keys)], None)

    def _withdraw(self, claims: Iterable[RunClaimed], reason: str | None) -> None:
        for claim in claims:
            command = Withdraw(now_ms=self._clock.wall_ms(), run_id=claim.run_id, token=claim.token, reason=reason)
            self._reporter.report(command, self._on_response, claim.team)

    def _sleep_s(self, now_s: float) -> float:
        # Only attempts and a drain deadline need polling. A thousand workers mostly wait for a release time.
        is_idle = not self.attempts and not self.attempts.waiting and not self._in_burst and self._drain_by_s is None
        longest_s = self._config.cluster.renew_every_s if is_idle else self._config.step_every_s
        waits = [longest_s, self._keeper.next_step_s(now_s) - now_s]
        release_ms = self._timers.next_release_ms()
        if release_ms is not None and self.may_start():
            waits.append((release_ms - self._clock.wall_ms()) / 1000)
        times_s = self.attempts.next_report_s(), self._reporter.next_release_s()
        waits += [at_s - self._clock.monotonic() for at_s in times_s if at_s is not None]
        if self._prefetcher.warm_up_ms is not None:
            waits.append((self._prefetcher.warm_up_ms - self._clock.wall_ms()) / 1000)
        if self._prefetcher.waiting and not self._in_burst:
            waits.append(0.0)
        return max(min(waits), 0.0)

    # AttemptSink

    def commit_start(self, attempt: ClaimedAttempt) -> None:
        now_ms, claim = self._clock.wall_ms(), attempt.claim
        # An HTTP call gets its lease only if it turns out to be long, so that short ones fail over with the session.
        lease = self.leases.request(attempt) if attempt.remote or self.attempts.is_durable(attempt) else None
        intent = Start(
            now_ms=now_ms, run_id=claim.run_id, token=claim.token, started_ms=now_ms, intent=True, lease=lease
        )
        self._reporter.request_start(intent, claim.team, partial(self._on_start_decided, attempt))

    def _on_start_decided(self, attempt: ClaimedAttempt, intent: Report, reply: AnyReply) -> None:
        self._on_response(intent, reply)
        if reply.code == "ok":
            self.attempts.grant_start(attempt.key)
        elif self.attempts.drop_pending(attempt.key):
            self._withdraw([attempt.claim], SkipReason.SUPERSEDED if reply.code == "stale_version" else None)
        self._wakeup.wake()

    def started(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        if logger.isEnabledFor(logging.DEBUG):
            message, late_ms = "attempt %d of run %s started %d ms after release", started_ms - attempt.claim.release_ms
            logger.debug(message, attempt.claim.attempt, attempt.claim.run_id, late_ms, extra=attempt.log_fields)

    def observe_start(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        if not attempt.claim.has_started:
            self._metrics.observe_start(attempt.claim.priority, (started_ms - attempt.claim.release_ms) / 1000)

    def missed(self, claim: RunClaimed) -> None:
        self._withdraw([claim], SkipReason.DEADLINE)  # The run is queued again if only its start window has passed.

    def crashed(self, claim: RunClaimed, error: Exception) -> None:
        contain("attempt", f"run {claim.run_id}", error)
        self._reporter.report(internal_error_report(claim, self._clock.wall_ms()), self._on_response, claim.team)
        self._wakeup.wake()

    def still_running(self, attempt: ClaimedAttempt, started_ms: int) -> None:
        claim, now_ms = attempt.claim, self._clock.wall_ms()
        lease = claim.attempt_lease or self.leases.request(attempt)
        start = Start(now_ms=now_ms, run_id=claim.run_id, token=claim.token, started_ms=started_ms, lease=lease)
        self._reporter.report(start, self._on_response, claim.team)

    def lost(self, claim: RunClaimed, cause: AbandonCause) -> None:
        if cause == "session_replaced" and not self.leases.is_tracked(ClaimKey(claim.run_id, claim.token)):
            return  # The claim has no lease, so it ends with its session.
        report = Abandon(now_ms=self._clock.wall_ms(), run_id=claim.run_id, token=claim.token, cause=cause)
        self._reporter.report(report, self._on_response, claim.team)
        self._wakeup.wake()

    def ended(
        self, attempt: ClaimedAttempt, outcome: Outcome, started_ms: int, finished_ms: int, log: BufferedLog
    ) -> None:
        if logger.isEnabledFor(logging.DEBUG):
            fields = attempt.log_fields | {"outcome": outcome.kind.value, "duration_ms": finished_ms - started_ms}
            message = "attempt %d of run %s finished: %s"
            logger.debug(message, attempt.claim.attempt, attempt.claim.run_id, outcome.kind.value, extra=fields)
        claim = attempt.claim
        is_plain_success = outcome.kind is OutcomeKind.SUCCEEDED and outcome.detail is None
        if is_plain_success and self._may_hold_result(attempt):
            if log.is_open:
                log.close()  # It may be large.
            success = Success(claim, outcome.status, started_ms, finished_ms, log)
            self._reporter.hold(success, self._clock.monotonic(), _burst_hold_ms(attempt))
        else:
            report = report_of(
                attempt,
                outcome,
                started_ms=started_ms,
                finished_ms=finished_ms,
                log_bytes=log.close(),
                random=self._random,
            )
            on_response = self._on_response if attempt.remote is None else partial(self._on_remote_result, attempt)
            self._reporter.report(report, on_response, claim.team)
        self._wakeup.wake()

    def _may_hold_result(self, attempt: ClaimedAttempt) -> bool:
        """Return whether a success can be reported later without changing the outcome of this run or the next."""
        claim = attempt.claim
        if claim.commit_start or claim.start_by_ms is not None or claim.end_by_ms is not None:
            return False
        if claim.turn is not None and claim.turn.is_awaited:
            return False
        if self.leases.is_tracked(attempt.key):  # It ran for long, and after a crash it would wait for its lease.
            return False
        return not has_concurrency_limit(attempt.definition.job) or attempt.tick_gap_ms() >= OVERLAP_GAP_MIN_MS

    def _on_remote_result(self, attempt: ClaimedAttempt, report: Report, reply: AnyReply) -> None:
        self._on_response(report, reply)
        if reply.code == "ok":  # Otherwise the node that took over still needs the result.
            self.attempts.release(attempt)

    def _on_response(self, report: Report, reply: AnyReply) -> None:
        assert not isinstance(report, ReportStall)
        if reply.code != "ok":
            message, kind = "%s report for run %s was rejected: %s", type(report).__name__
            logger.debug(message, kind, report.run_id, reply.code, extra={"run_id": report.run_id})
        key = ClaimKey(report.run_id, report.token)
        if not isinstance(report, Start):
            if self._returning:
                self._returning.discard(key)
            self.leases.release(key)
            self._timer_events.append(Finished(key=key))
        elif report.lease is not None and reply.code == "ok":
            self.leases.grant(key, report.lease)

    async def flush_reports(self) -> Mapping[int, int]:
        """Give pending reports a short time to commit. Return `ReleaseTimers.started_until_ms`."""
        await self._reporter.wait_idle(FLUSH_REPORTS_S)
        return self._timers.started_until_ms

    # Shutdown

    async def drain(self) -> None:
        """Stop accepting claims, let attempts finish, requeue the rest and end the session.

        Commands and containers keep running, unless `stop_attempts_on_exit` is set. Call `leave_attempts` afterwards.
        """
        self.on_session_event(Shutdown())
        await self._session_client.wait_draining(timeout_s=DRAIN_ACK_TIMEOUT_S)
        await self._wait_buckets_moved()
        self._withdraw_unstarted()
        # Step now, so that the withdrawals are proposed before the session ends.
        self.step()
        self.attempts.kill("node_shutdown", lambda attempt: attempt.remote is not None)  # They keep running.
        timeout_s = self._config.shutdown_timeout_s
        if not await self.attempts.wait_idle(min(timeout_s, HAND_OVER_AFTER_S)):
            await self.attempts.wait_idle(max(timeout_s - HAND_OVER_AFTER_S, 0), self._ends_with_node)
        if killed := self.attempts.kill("node_shutdown", self._ends_with_node):
            logger.warning("killing %d attempts that did not finish before shutdown; their runs are requeued", killed)
        if not self._config.stop_attempts_on_exit:
            await self.attempts.wait_idle(SHUTDOWN_STEP_S, self._ends_with_node)
        elif not await self.attempts.wait_idle(max(timeout_s, SHUTDOWN_STEP_S)):  # their kill_grace_s
            self.attempts.end_grace_periods()
            await self.attempts.wait_idle(SIGKILL_WAIT_S)
        await self._wait_reported()
        if self._keeper.incarnation is not None:
            self._ending_session = True
            await self._session_client.leave(self._keeper.incarnation, self._keeper.renewal, timeout_s=SHUTDOWN_STEP_S)

    async def _wait_reported(self) -> None:
        """Wait for the reports as long as they make progress. A burst can leave tens of thousands."""
        for _ in range(REPORT_STEPS_MAX):
            before = len(self._reporter)
            if await self._reporter.wait_idle(SHUTDOWN_STEP_S) or len(self._reporter) >= before:
                return

    def _ends_with_node(self, attempt: ClaimedAttempt) -> bool:
        """A killed attempt is included, so that its run does not have to wait for this node's next start."""
        attempts = self.attempts
        return self._config.stop_attempts_on_exit or not attempts.is_durable(attempt) or attempts.is_killed(attempt)

    async def leave_attempts(self) -> None:
        """Hand over or kill the commands and containers. Call on every exit, before their tasks are cancelled."""
        if self._config.stop_attempts_on_exit:
            self.leases.discard_all()
            return
        await self.leases.hand_over()
        if self.attempts:
            logger.info("leaving %d attempts running; restart the node within their lease_s", len(self.attempts))

    async def _wait_buckets_moved(self) -> None:
        """Wait until this node owns no buckets, unless no other node can take them."""
        deadline_s = self._clock.monotonic() + BUCKETS_MOVED_TIMEOUT_S
        while self._clock.monotonic() < deadline_s:
            with self._source.read_view() as view:
                eligible = [session for session in view.sessions() if session.live and not session.draining]
                if not eligible or not view.owned_buckets(self._config.node):
                    return
            await asyncio.sleep(BUCKETS_MOVED_POLL_S)

    def stop(self) -> None:
        self.attempts.cancel_calls()
        self._reporter.stop()


def _has_ended(incarnation: int, session: Session) -> bool:
    return session.incarnation > incarnation or (session.incarnation == incarnation and not session.live)


def _burst_hold_ms(attempt: ClaimedAttempt) -> int:
    """Return the time after a run's release until which a burst may hold its result."""
    if attempt.arrived_due:  # A user, a backfill or a queue may be waiting for a run that was not claimed ahead.
        return 0
    hold_ms = min(BURST_HOLD_MS, attempt.tick_gap_ms() // TICK_GAP_DIVISOR)
    if (notify := attempt.notify) is None:
        return hold_ms
    # Until its result commits, the run counts as not started. Half of the time to an alert is left for the commit.
    alert_ms = max(notify.late_s * 1000, STALL_MIN_MS)
    if notify.overdue_s is not None:
        alert_ms = min(alert_ms, attempt.claim.due_ms + notify.overdue_s * 1000 - attempt.claim.release_ms)
    return min(hold_ms, max(int(alert_ms), 0) // 2)
