"""Follow a run's log across attempts and nodes.

Unless an attempt is chosen, the follower starts with the running or latest attempt, waits for one that has not started,
and continues through retries until the run finishes. Output on another node is streamed from there. An unresponsive
node is retried until the cluster records the attempt's outcome.

The follower polls the run instead of using events, so that it also works without a quorum.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence

from httpapi.formats.problem import PeerUnreachable
from httpapi.formats.sse import Event, PieceEncoder, Position, piece_of, read_events
from httpapi.framework.forwarding import Peers
from node.interface.errors import HoraeError, LogElsewhere, LogOnMembers, LogStoreUnavailable, NotFound
from node.interface.runs import LogPiece
from node.service.scheduler import Scheduler
from statemachine.model.records import FINAL_STATES, Run, RunState

POLL_S = 0.5
"""Interval between checks of the run's state."""


class LogFollower:
    """The log stream of one client. `events` raises HoraeError only before the first event."""

    def __init__(
        self, scheduler: Scheduler, *, peers: Peers, run_id: str, attempt: int | None, start: Position
    ) -> None:
        self._scheduler = scheduler
        self._peers = peers
        self._run_id = run_id
        self._chosen = attempt
        self._start = start
        self._announced: int | None = None
        self._noticed: str | None = None
        self._incomplete: list[int] = []

    async def events(self) -> AsyncIterator[Event]:
        run = await self._scheduler.logs.get_run(self._run_id)
        number = self._first_attempt(run)
        offset = self._start.offset if self._start.attempt in (None, number) else 0
        while True:
            encoder = PieceEncoder(number, offset)
            async for event in self._attempt_events(run, number, encoder):
                yield event
            following = self._attempt_after(run, number)
            if following is not None:
                number, offset = following, 0
                continue
            if self._is_done(run, number):
                yield _end(run, number, self._incomplete)
                return
            offset = encoder.offset
            await asyncio.sleep(POLL_S)
            polled = await self._poll_run(run)
            if polled is None:
                yield _end(run, number, self._incomplete)
                return
            run = polled

    async def _poll_run(self, run: Run) -> Run | None:
        """Return the run from the local replica, the previous `run` on a transient error, or None if it was deleted."""
        try:
            return (await self._scheduler.runs.get(self._run_id, consistency="local"))[0]
        except NotFound:
            return None
        except HoraeError:
            return run

    def _first_attempt(self, run: Run) -> int:
        number = self._chosen or self._start.attempt
        if number is None:
            running = run.state is RunState.RUNNING or not run.attempts
            return run.attempt if running else run.attempts[-1].attempt
        if number > run.attempt:
            raise NotFound(f"Run {self._run_id} has no attempt {number}.")
        return number

    def _is_done(self, run: Run, number: int) -> bool:
        """Return whether the stream is complete."""
        return run.state in FINAL_STATES or (self._chosen is not None and _is_finished(run, number))

    def _attempt_after(self, run: Run, number: int) -> int | None:
        if self._chosen is not None or not _is_finished(run, number):
            return None
        later = [attempt.attempt for attempt in run.attempts if attempt.attempt > number]
        return min(later, default=run.attempt if run.attempt > number else None)

    async def _attempt_events(self, run: Run, number: int, encoder: PieceEncoder) -> AsyncIterator[Event]:
        """Yield the attempt's available output, and keep streaming while it runs."""
        finished = _is_finished(run, number)
        if not finished and _holder(run, number) is not None:
            for event in self._announce(run, number):
                yield event
        try:
            async for piece in self._pieces(number, encoder.offset, finished):
                for event in (*self._announce(run, number), *encoder.events(piece)):
                    yield event
        except (PeerUnreachable, LogStoreUnavailable, NotFound) as error:
            if self._announced is None and run.attempts and self._is_done(run, number):
                raise
            if finished and run.attempts:
                self._incomplete.append(number)
            for event in self._notice(error, expected=isinstance(error, NotFound) and not (finished and run.attempts)):
                yield event
        if finished:
            for event in encoder.flush():
                yield event

    def _announce(self, run: Run, number: int) -> list[Event]:
        if self._announced == number:
            return []
        self._announced = number
        return [Event(name="attempt", data={"attempt": number, "node": _holder(run, number)})]

    def _notice(self, error: HoraeError, *, expected: bool) -> list[Event]:
        """Return a `notice` event for the error, unless it is `expected` or repeats the previous notice."""
        if expected or self._noticed == str(error):
            return []
        self._noticed = str(error)
        return [Event(name="notice", data={"detail": str(error)})]

    async def _pieces(self, number: int, offset: int, finished: bool) -> AsyncIterator[LogPiece]:
        try:
            async for piece in self._scheduler.logs.follow(self._run_id, attempt=number, offset=offset):
                yield piece
        except LogOnMembers as found:
            async for piece in self._pieces_of_members(found.members, number, offset, finished):
                yield piece
        except LogElsewhere as elsewhere:
            if elsewhere.node == self._peers.node:
                raise NotFound(str(elsewhere)) from None
            async for piece in self._remote_pieces(elsewhere.node, number, offset, finished):
                yield piece

    async def _pieces_of_members(
        self, members: Sequence[str], number: int, offset: int, finished: bool
    ) -> AsyncIterator[LogPiece]:
        """Stream a worker's output from each member in turn, continuing where the previous one's copy ends."""
        errors: dict[str, HoraeError] = {}
        for member in members:
            if member == self._peers.node:
                pieces = self._scheduler.logs.follow(self._run_id, attempt=number, offset=offset, local=True)
            else:
                pieces = self._remote_pieces(member, number, offset, finished)
            try:
                async for piece in pieces:
                    offset = piece.offset + len(piece.data)
                    yield piece
            except (PeerUnreachable, LogStoreUnavailable, NotFound) as error:
                errors[member] = error
        if len(errors) == len(members):
            check_members_responded(errors)
            raise min(errors.values(), key=lambda error: isinstance(error, NotFound))

    async def _remote_pieces(self, holder: str, number: int, offset: int, finished: bool) -> AsyncIterator[LogPiece]:
        """Stream from the node that has the log, falling back to the log store once the attempt has finished."""
        try:
            async for piece in self._pieces_of_peer(holder, number, offset):
                offset = piece.offset + len(piece.data)
                yield piece
        except PeerUnreachable as unreachable:
            if not finished:
                raise
            try:
                stored = self._scheduler.logs.follow(self._run_id, attempt=number, offset=offset, archived=True)
                async for piece in stored:
                    yield piece
            except NotFound:
                raise unreachable from None

    async def _pieces_of_peer(self, holder: str, number: int, offset: int) -> AsyncIterator[LogPiece]:
        chunks = self._peers.stream(
            log_node_address(self._scheduler, holder),
            f"/v1/runs/{self._run_id}/log",
            unreachable=f"The log is on node {holder}, which is not responding.",
            params={"attempt": str(number), "follow": "1"},
            headers={"Last-Event-ID": f"{number}:{offset}"},
        )
        try:
            async for event in read_events(chunks):
                if event is not None and event.name == "log":
                    yield piece_of(event)
                elif event is not None and event.name == "error":
                    raise (NotFound if event.data.get("status") == 404 else PeerUnreachable)(event.data.get("detail"))
        except ValueError:
            raise PeerUnreachable(f"The log is on node {holder}, which sent an invalid response.") from None


def check_members_responded(results: Mapping[str, object]) -> None:
    """Raise PeerUnreachable, naming every member whose result is one. Call it if no member returned a worker's log."""
    if silent := [member for member, result in results.items() if isinstance(result, PeerUnreachable)]:
        raise PeerUnreachable(
            f"No member that responds has the log. Its worker may have sent it to {' or '.join(silent)}, "
            "which is down or not responding."
        )


def log_node_address(scheduler: Scheduler, node: str) -> str:
    """Return the HTTP address of the node that has a log. Raise PeerUnreachable if it has no live session."""
    address = scheduler.cluster.node_addresses().get(node)
    if address is None:
        raise PeerUnreachable(f"The log is on node {node}, which is down or has left the cluster.")
    return address


async def local_events(scheduler: Scheduler, run_id: str, *, attempt: int, offset: int) -> AsyncIterator[Event]:
    """Yield this node's output of one attempt, for a forwarded request."""
    encoder = PieceEncoder(attempt, offset)
    async for piece in scheduler.logs.follow(run_id, attempt=attempt, offset=offset, local=True):
        for event in encoder.events(piece):
            yield event
    for event in encoder.flush():
        yield event
    yield Event(name="end", data={"attempt": attempt})


def _is_finished(run: Run, number: int) -> bool:
    return (
        run.state in FINAL_STATES or number < run.attempt or any(attempt.attempt == number for attempt in run.attempts)
    )


def _holder(run: Run, number: int) -> str | None:
    ended = next((attempt.node for attempt in run.attempts if attempt.attempt == number), None)
    return ended or (run.node if number == run.attempt else None)


def _end(run: Run, number: int, incomplete: list[int]) -> Event:
    """Return the last event. `incomplete` lists the attempts whose log could not be read to its end."""
    outcome = next((attempt.outcome.value for attempt in run.attempts if attempt.attempt == number), None)
    data = {"state": run.state.value, "attempt": number, "outcome": outcome, "reason": run.reason}
    return Event(name="end", data=data | ({"incomplete_attempts": incomplete} if incomplete else {}))
