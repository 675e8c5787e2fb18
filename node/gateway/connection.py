"""One worker's connection to this member. Nothing that the worker sends is trusted."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from node.base.context import NodeContext, NodePart
from node.base.tasks import Wakeup
from node.base.worker_protocol import (
    Channel,
    ChannelClosed,
    GatewayMessage,
    Output,
    Pending,
    Ping,
    Pong,
    Propose,
    ProtocolError,
    Renew,
    Response,
    TakeBack,
    WorkerMessage,
    decode_worker_frame,
    encode_frame,
)
from node.gateway.claim_feed import ClaimFeed
from node.gateway.log_receiver import LogReceiver
from node.gateway.requests import Requests
from node.runner.reporter import Report
from node.session.lease import RENEWALS_IN_FLIGHT_MAX
from statemachine.model.records import Token
from statemachine.model.targets import TARGET_TYPES
from statemachine.protocol.codec import Undecodable, decode_command, decode_event, encode_command
from statemachine.protocol.commands import ExpireSession, OpenSession, Start, WorkerRenewal
from statemachine.protocol.events import RunClaimed, StopRequested, WithdrawRequested

UNSENT_MAX = 16_384
"""Messages waiting for a worker that does not read them, at which it is disconnected."""
YIELD_AFTER_MESSAGES = 64
PENDING_GAP_S = 0.7
"""Least time between two Pending messages, however many of the worker's requests are slow."""
URGENT_PER_S = 4.0
URGENT_BURST = 2 * RENEWALS_IN_FLIGHT_MAX
"""Rate limit on a connection's requests to open, renew and end its session."""


class Connection(NodePart):
    """A connected worker. `receive` and `send` run until the channel closes."""

    def __init__(
        self,
        context: NodeContext,
        channel: Channel,
        *,
        node: str,
        token: Token,
        feed: ClaimFeed,
        logs: LogReceiver,
        requests: Requests,
        knows_time: Callable[[], bool],
    ) -> None:
        super().__init__(context)
        self._channel = channel
        self.node = node
        self.token = token
        self.feed = feed
        self.heard_s = self._clock.monotonic()
        """When the last frame arrived."""
        self._logs = logs
        self._requests = requests
        self._knows_time = knows_time
        self._session_requests: set[int] = set()
        self._unsent: list[GatewayMessage] = []
        self._urgent_until_s = float("-inf")
        self._pending_s = float("-inf")
        self._is_stale = True
        self._has_caught_up = False
        self._is_closed = False
        self._wakeup = Wakeup()

    def close(self) -> None:
        """Close the channel and store the unfinished logs. Idempotent."""
        self._is_closed = True
        self._channel.close()
        self._logs.close()

    # To the worker

    def post(self, message: GatewayMessage) -> None:
        self._unsent.append(message)
        self._wakeup.wake()

    def respond(self, request_id: int, reply: bytes | None) -> None:
        if request_id in self._session_requests:
            self._session_requests.remove(request_id)
            self._is_stale, self.heard_s = True, self._clock.monotonic()
        wall_ms, is_guess = self._clock.wall_ms(), not self._knows_time()
        self.post(Response(request_id=request_id, reply=reply, wall_ms=wall_ms, is_guess=is_guess))

    def report_pending(self) -> None:
        if (now_s := self._clock.monotonic()) >= self._pending_s + PENDING_GAP_S:
            self._pending_s = now_s
            self.post(Pending())

    def is_silent_since(self, time_s: float) -> bool:
        """Return whether the worker seems to be gone. One that waits for its session has nothing to send."""
        return self.heard_s < time_s and not self._session_requests and not self.is_backlogged

    @property
    def is_backlogged(self) -> bool:
        return self._channel.is_backlogged

    def refresh(self) -> None:
        """Send the worker whatever has changed in the feed, its session or the cluster's pause."""
        self._is_stale = True
        self._wakeup.wake()

    def on_events(self, index: int, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            with suppress(Undecodable):  # An event of a newer version is only a hint.
                event = decode_event(body)
                if isinstance(event, RunClaimed | StopRequested):
                    self.feed.mark_runs([event.run_id])
                elif isinstance(event, WithdrawRequested):
                    self.post(TakeBack(run_id=event.run_id, token=event.token))
        self.refresh()

    async def send(self) -> None:
        reconcile_at_s = self._clock.monotonic() + self._config.reconcile_every_s
        with suppress(ChannelClosed):
            while True:
                if is_due := self._clock.monotonic() >= reconcile_at_s:
                    reconcile_at_s = self._clock.monotonic() + self._config.reconcile_every_s
                    self._logs.close_revoked()
                messages = self._update(reconcile=is_due) + self._unsent
                self._unsent = []
                if messages:
                    await self._channel.send(encode_frame(messages))
                await self._wakeup.sleep(0 if self._is_stale else reconcile_at_s - self._clock.monotonic())

    def _update(self, *, reconcile: bool) -> list[GatewayMessage]:
        if not self._has_caught_up or not (self._is_stale or reconcile):
            self._is_stale = False
            return []
        with self._reader.read_view() as view:
            if reconcile:
                self.feed.reconcile(view)
            update = self.feed.next_update(view)
        self._is_stale = self.feed.has_changes
        return [] if update is None else [update]

    # From the worker

    async def catch_up(self, first: Sequence[WorkerMessage]) -> list[WorkerMessage]:
        """Wait until this replica has all that the worker has heard elsewhere, so that no finished claim returns.

        Under load that outlasts a lease, so the renewals in `first` go ahead. Return the rest. Raises LogError.
        """
        for message in first:
            if isinstance(message, Renew):
                await self._handle(message)
        await self._log.read_index(timeout_s=self._config.propose_timeout_s)
        self._has_caught_up = True
        self.refresh()
        return [message for message in first if not isinstance(message, Renew)]

    async def receive(self, first: Sequence[WorkerMessage]) -> None:
        """Handle `first` and all further messages. Raises ChannelClosed or ProtocolError."""
        messages, handled = first, 0
        while True:
            for message in messages:
                if self._is_closed:
                    return
                await self._handle(message)
            if len(self._unsent) > UNSENT_MAX:
                raise ProtocolError("responses are not being read")
            handled += len(messages) + 1
            if handled >= YIELD_AFTER_MESSAGES:  # `receive` does not yield while frames are buffered.
                handled = 0
                await asyncio.sleep(0)
            messages = decode_worker_frame(await self._channel.receive())
            self.heard_s = self._clock.monotonic()

    async def _handle(self, message: WorkerMessage) -> None:
        match message:
            case Output():
                await self._logs.write(message)
            case Ping():
                self.post(Pong())
            case Propose():
                self._propose(message)
            case Renew() if self._admit_urgent(message.request_id):
                renewal = WorkerRenewal(
                    node=self.node,
                    token_id=self.token.token_id,
                    incarnation=message.incarnation,
                    renewal=message.renewal,
                    wall_ms=message.wall_ms,
                    draining=message.draining,
                    running=message.running,
                    down=tuple(kind for kind in TARGET_TYPES if kind in message.down),  # The batch must stay small.
                )
                self._requests.renew(self, message.request_id, renewal)

    def _propose(self, request: Propose) -> None:
        try:
            command = decode_command(request.command)
        except Undecodable:
            raise ProtocolError("malformed command") from None
        data = encode_command(command)  # Replicas could disagree on the worker's bytes, such as an unmarked new field.
        if isinstance(command, Report):
            is_intent = isinstance(command, Start) and command.intent
            if is_intent:  # Send the current grant and secrets with the response.
                self.feed.mark_held(command.run_id)
                self.refresh()
            self._requests.propose(self, request.request_id, "report", data, is_timed=is_intent)
        elif not isinstance(command, OpenSession | ExpireSession):
            raise ProtocolError(f"a worker may not propose {type(command).__name__}")
        elif self._admit_urgent(request.request_id):
            self._session_requests.add(request.request_id)
            self._requests.propose(self, request.request_id, "session", data, is_timed=True)

    def _admit_urgent(self, request_id: int) -> bool:
        """Count a request against the rate limit, or fail it."""
        now_s = self._clock.monotonic()
        if self._urgent_until_s > now_s + URGENT_BURST / URGENT_PER_S:
            self.respond(request_id, None)
            return False
        self._urgent_until_s = max(self._urgent_until_s, now_s) + 1 / URGENT_PER_S
        return True
