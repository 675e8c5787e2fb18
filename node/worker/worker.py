"""A stateless worker: a runner that is fed by a link to the cluster instead of a replica."""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence

from executor.base.interface import Executor
from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.isolation import run_with_cleanup, supervise
from node.base.worker_protocol import Drain, GatewayMessage, Members, TakeBack, Update, Welcome
from node.runner.orphans import Reaper
from node.runner.runner import Runner
from node.runner.timers import ClaimKey
from node.telemetry.metrics import AttemptMetrics
from node.worker.claims import Claims
from node.worker.clock import MemberClock
from node.worker.link import Connect, Link
from node.worker.session import RemoteLog, WorkerSessionClient
from statemachine.dispatch.dispatcher import claim_event
lazy from node.runner.tracing import AttemptTracer

logger = logging.getLogger(__name__)


class Worker:
    """All parts of a worker except its transport. `addresses`, `connect` and `address_of` are those of `Link`.

    Of `config`, the addresses, keys and authentication settings are not used. The caller closes the executors.
    """

    def __init__(
        self,
        *,
        config: NodeConfig,
        addresses: Sequence[str],
        connect: Connect,
        address_of: Callable[[str], str | None] = str,
        executors: Mapping[str, Executor],
        clock: Clock,
        random: Callable[[], float],
        version: str,
        tracer: AttemptTracer | None = None,
    ) -> None:
        self._config = config
        self._claims = Claims()
        member_clock = MemberClock(clock)
        self._reaper = Reaper(executors)
        self.link = Link(
            config.node,
            addresses,
            connect=connect,
            address_of=address_of,
            deliver=self._on_message,
            clock=member_clock,
            random=random,
            has_attempts=lambda: bool(self.runner.attempts),
            attempt_log_mib=config.attempt_log_mib,
        )
        self.metrics = AttemptMetrics(
            running=lambda: self.runner.attempts.running_by_kind(),
            waiting=lambda: self.runner.attempts.waiting,
            executors_up=self._reaper.up_by_kind,
        )
        log = RemoteLog(self.link)
        self._session = WorkerSessionClient(
            config=config,
            log=log,
            link=self.link,
            clock=member_clock,
            random=random,
            version=version,
            running=lambda: len(self.runner.attempts),
            kinds=executors.keys(),
            down=self._reaper.unavailable.keys,
            flush_reports=lambda: self.runner.flush_reports(),
        )
        self.runner: Runner = Runner(
            config=config,
            log=log,
            source=self._claims,
            executors=executors,
            logs=self.link.output,
            clock=member_clock,
            random=random,
            metrics=self.metrics,
            session_client=self._session,
            secrets=self._claims,
            callbacks=self._claims,
            tracer=tracer,
        )
        self._stopping = asyncio.Event()

    def stop(self) -> None:
        """Ask `run` to drain and return. Idempotent."""
        self._stopping.set()

    def not_ready(self) -> str | None:
        """Return the reason why this worker takes no runs, or None if it is ready."""
        if self._stopping.is_set():
            return "this worker is shutting down"
        if self.runner.may_start():
            return None
        reason = self.link.error if self.link.member is None else self._session.error
        return "this worker has no valid session" + (f": {reason}" if reason else "")

    async def run(self) -> None:
        """Run until `stop` is called, then drain. Raises an ExceptionGroup, for example of JoinRejected."""
        await run_with_cleanup(self._run, self._exit)

    async def _exit(self) -> None:
        self.runner.stop()
        self._session.stop()
        await self.runner.leave_attempts()

    async def _run(self) -> None:
        await self.runner.leases.find_survivors()
        await self._reaper.reap()
        async with asyncio.TaskGroup() as group:
            loops = (self.link.run(), self.runner.run(), self._reconcile(), supervise("reaper", self._reaper.run))
            tasks = [group.create_task(loop) for loop in loops]
            await self._stopping.wait()
            logger.info("shutting down: draining the worker")
            await self.runner.drain()
            for task in tasks:
                task.cancel()

    async def _reconcile(self) -> None:
        """Wait for the claims of the first session: an attempt that survived a restart is killed if it has none."""
        while (session := self.runner.session) is None or self._claims.incarnation < session:  # noqa: ASYNC110
            await asyncio.sleep(self._config.step_every_s)
        self.runner.reconciliation.recover_events()
        await self.runner.reconciliation.run()

    def _on_message(self, message: GatewayMessage | Welcome) -> None:
        match message:
            case Update():
                self._on_update(message)
            case Welcome():
                own_url = self._config.callback_url
                self._claims.on_connected(own_url or message.api_url, is_shared=bool(own_url) or message.is_shared)
            case Members():
                self._claims.other_members = message.addresses
            case TakeBack():
                self.runner.on_withdraw_requested(ClaimKey(message.run_id, message.token))
            case Drain():
                logger.info("an operator has %s this worker", "drained" if message.on else "undrained")
                self.runner.set_draining(message.on, message.deadline_s)
            case _:
                pass

    def _on_update(self, update: Update) -> None:
        runner = self.runner
        for run_id in self._claims.apply(update):
            self.link.output.release(run_id)
        self._session.observe_incarnation(update.incarnation)
        if runner.session is not None and (update.incarnation, not update.live) > (runner.session, False):
            runner.on_session_ended(runner.session)
        if update.assigned:
            runner.on_claimed(self._claims.applied_index(), [claim_event(claim.run) for claim in update.assigned])
        for claim in update.assigned:
            if claim.superseded_by is not None:
                runner.on_superseded(claim.run.job_id, claim.superseded_by)
            if claim.run.stop is not None:
                runner.on_stop_requested(ClaimKey(claim.run.run_id, claim.run.token))
        if update.paused:
            runner.on_paused()
