"""Writes: propose a command to the Raft log once, and report accurately whether it may have been applied."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial

from node.base.clock import Clock
from node.base.version_hold import HOLD_REMEDY, describe_hold, holders
from node.interface.access import CALLER, AuditAction
from node.interface.audit_trail import add_to_trail
from node.interface.errors import (
    Conflict,
    DiskFull,
    FieldError,
    HoraeError,
    Invalid,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    PreconditionFailed,
    Quarantined,
    TargetNotGranted,
    TooLarge,
    Unauthorized,
    Unavailable,
    UpgradeRequired,
)
from node.interface.shared_limit import TENANT, SharedLimit
from node.service.core.sealer import COMMANDS_WITH_CREDENTIALS, Found, Sealer, find_credentials
from node.session.clock_skew import TRUSTED_MS
from node.session.quorum_probe import QuorumProbe
from raftlog.base import errors as log_errors
from raftlog.base.config import COMMAND_BYTES_MAX
from raftlog.base.interface import Lane, Log
from statemachine.access.audit_actions import STARTED
from statemachine.access.grants import denied_field
from statemachine.access.sealing import SEALING_VERSION
from statemachine.cluster.upgrades import newest_versions
from statemachine.model.cluster_version import newest_feature
from statemachine.model.limits import NAME_LENGTH_MAX, WORD_LENGTH_MAX
from statemachine.protocol import commands
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import AnyReply, Audited, Command, NoteAction
from statemachine.reader import StateReader

WRITE_TIMEOUT_S = 10.0
SLICE = 100
"""Commands of one request that are proposed at once."""
STARTUP_WAIT_S = 5.0
STARTUP_POLL_S = 0.05
CLIENT_BYTES_MAX = 512 * 1024
"""Maximum bytes of client commands in the Raft log's queue. The rest wait outside it, where tenants take turns."""
CLOCK_OFF = (
    "Nothing was changed: this node's clock differs too much from the cluster's. "
    "This is expected for a few seconds after a restart, downtime or a clock jump, until the node has "
    "learned the cluster time: wait and retry. If it lasts longer, check time synchronization."
)
_Audited = commands.AuditedCommand | commands.ChangeJobs | NoteAction
"""Other commands are a target's reports, which the run records, or steps of a request that has its own entry."""


@dataclass(slots=True)
class Outcome:
    """The outcome that an action's last audit entry gets if the action raises no error."""

    code: str = "ok"


class Proposer:
    """A proposer of commands on behalf of the current caller."""

    def __init__(
        self,
        *,
        log: Log,
        reader: StateReader,
        clock: Clock,
        probe: QuorumProbe,
        sealer: Sealer,
        time_known_for_s: Callable[[], float],
    ) -> None:
        self.sealer = sealer
        self._may_wait_for_sealing = True
        self._reader = reader
        self._log = log
        self._clock = clock
        self._probe = probe
        self._time_known_for_s = time_known_for_s
        self._client_lane = SharedLimit("pending changes", CLIENT_BYTES_MAX)

    async def propose(self, command: Command, *, lane: Lane = Lane.CLIENT, may_wait: bool = True) -> AnyReply:
        """Propose a command and return the state machine's reply. Raise HoraeError if there is none.

        With `may_wait`, a command that needs a newer cluster version waits a few seconds for it.
        """
        if type(command) in COMMANDS_WITH_CREDENTIALS and (found := await find_credentials(command)):
            command = await self._sealed(command, found)
        try:
            if self._time_known_for_s() < WRITE_TIMEOUT_S:  # The command may have been stamped before it was known.
                await self._confirm_time(command.creates if isinstance(command, commands.CreateJobs) else [command])
            reply = decode_reply(await self._commit(encode_command(_with_caller(command)), lane))
        except log_errors.LogError as error:
            raise _translated(error, self._log.status.describe_slow_disks()) from error
        if reply.code == "internal_error":
            raise HoraeError("The request caused an internal error and was rolled back. See the node's log.")
        if reply.code == "token_required":
            raise Unauthorized
        if reply.code == "upgrade_required":
            if may_wait and await self._wait_for_version(newest_feature(command).version):
                return await self.propose(command, lane=lane, may_wait=False)  # The rejection changed nothing.
            raise self._upgrade_required(command)
        if isinstance(command, _Audited):
            add_to_trail(command, reply)
        return reply

    async def _sealed(self, command: Command, found: Found) -> Command:
        """Return a command with its credentials sealed, unless the cluster's version is too old for that."""
        if (name := self.sealer.key_name) is None or not await self._can_seal():
            return command
        if (addition := self.sealer.missing_key(name, self._clock.wall_ms())) is not None:
            expect_ok(await self.propose(addition))
        return await self.sealer.seal(command, found, name)

    async def _can_seal(self) -> bool:
        """A new cluster gets the version within moments. One that has not after one wait is in an upgrade."""
        if await self.sealer.is_available():
            return True
        if self._may_wait_for_sealing:
            await self._wait_for_version(SEALING_VERSION)
            self._may_wait_for_sealing = False
        return await self.sealer.is_available()

    async def _confirm_time(self, stamped: Sequence[Command]) -> None:
        """Wait for the cluster's time. Raise Unavailable if it shows that a timestamp came from a wrong guess."""
        started_s = self._clock.monotonic()
        if not self._time_known_for_s():
            await self._log.read_index(timeout_s=WRITE_TIMEOUT_S)
            with self._reader.read_view() as view:
                if view.timekeeping() is None:  # No leader keeps the time in a new cluster.
                    return
        while not self._time_known_for_s():
            if self._clock.monotonic() > started_s + STARTUP_WAIT_S:
                raise Unavailable(CLOCK_OFF)
            await asyncio.sleep(STARTUP_POLL_S)
        now_ms, age_s = self._clock.wall_ms(), max(self._clock.monotonic() - started_s, self._time_known_for_s())
        if not all(-TRUSTED_MS <= now_ms - one.now_ms <= 1000 * age_s + TRUSTED_MS for one in stamped):
            raise Unavailable(CLOCK_OFF)

    async def _commit(self, data: bytes, lane: Lane) -> bytes:
        deadline_s = self._clock.monotonic() + WRITE_TIMEOUT_S
        await self._probe.require_quorum()
        async with self._client_lane.wait_and_hold(len(data)) if lane is Lane.CLIENT else nullcontext():
            timeout_s, flow = deadline_s - self._clock.monotonic(), TENANT.get().name
            return await self._log.propose(data, lane=lane, flow=flow, timeout_s=timeout_s)

    async def _wait_for_version(self, version: int) -> bool:
        """Wait until the cluster has `version`, as a new one soon does. Return False at once if a node is too old."""
        deadline_s = self._clock.monotonic() + STARTUP_WAIT_S
        while self._clock.monotonic() < deadline_s and not self._reader.closed:
            with self._reader.read_view() as view:
                if view.cluster_version() >= version:
                    return True
                versions = newest_versions(view.sessions(), self._log.status.members)
            if any(0 < newest < version for newest in versions.values()):
                break
            await asyncio.sleep(STARTUP_POLL_S)
        return False

    def _upgrade_required(self, command: Command) -> UpgradeRequired | Unavailable:
        """Return the error that names the command's newest feature and the nodes that do not support it."""
        version, path = newest_feature(command)
        with self._reader.read_view() as view:
            if not view.cluster_version():  # The first session sets it.
                return Unavailable("The new cluster is still starting. Retry shortly.")
            versions = newest_versions(view.sessions(), self._log.status.members)
            if held_by := holders(view.sessions(), self._log.status.members):
                remedy = f"{describe_hold(view.cluster_version(), held_by)}. {HOLD_REMEDY}"
            elif outdated := ", ".join(sorted(node for node, newest in versions.items() if newest < version)):
                remedy = f"Upgrade these nodes first: {outdated}."
            elif any(worker.live and worker.version_max < version for worker in view.workers()):
                # They are not named, because they may belong to another team.
                remedy = "Upgrade or stop the workers of older releases first; see `horae cluster workers`."
            else:
                remedy = "The upgrade is finishing; retry shortly."
        message = f"requires cluster version {version}"
        if not path:
            return UpgradeRequired(f"This operation {message}. {remedy}")
        path = path.partition(".")[2] or path  # The request has no wrapper such as PutJob's `job`.
        path = path.removesuffix("_ms")  # A command's `until_ms` is `until` in the request.
        return UpgradeRequired(f"The value of `{path}` {message}. {remedy}", [FieldError(path=path, message=message)])

    @asynccontextmanager
    async def audited(
        self, verb: AuditAction, about: str = "", *, name: str | None = None, team: str | None = None
    ) -> AsyncIterator[Outcome]:
        """Audit an action that is not a command, with one entry before it and one for its outcome.

        The action does not start without the first. The second is missing if the node or the request ends early.
        """
        note = partial(self.note, verb, about, name=name, team=team)
        outcome = Outcome()
        await note(code=STARTED)
        try:
            yield outcome
        except HoraeError as error:
            with suppress(HoraeError):
                await note(code=refusal_code(error))
            raise
        with suppress(HoraeError):  # The action has happened, and the caller must hear so.
            await note(code=outcome.code)

    async def note(self, verb: str, about: str, *, name: str | None, team: str | None, code: str) -> None:
        """Write an audit entry for the current caller, if there is one."""
        if CALLER.get() is None:
            return
        note = NoteAction(
            now_ms=self._clock.wall_ms(),
            verb=verb,
            about=about[:NAME_LENGTH_MAX],
            name=name and name[:NAME_LENGTH_MAX],
            team=team and team[:WORD_LENGTH_MAX],
            code=code,
        )
        expect_ok(await self.propose(note))
        if code != STARTED:
            add_to_trail(note, commands.PlainReply(code=code))


def refusal_code(error: HoraeError) -> str:
    """Return an error's outcome in the audit log, such as `already_deleted`."""
    if isinstance(error, PreconditionFailed):
        return "version_conflict"
    return re.sub(r"(?<!^)(?=[A-Z])", "_", type(error).__name__).lower()


def expect_ok(reply: AnyReply) -> None:
    """Raise the error for any reply other than "ok". Handle command-specific codes before calling this."""
    if reply.code == "malformed":  # validation should have caught it
        raise Invalid(reply.detail)
    if reply.code == "target_not_granted":
        raise TargetNotGranted.of_field(denied_field(str(reply.detail)), str(reply.detail))
    if reply.code == "clock_off":
        raise Unavailable(CLOCK_OFF)
    if reply.code == "quarantined":
        raise Quarantined
    if reply.code == "version_conflict":
        raise PreconditionFailed
    if reply.code == "idempotency_conflict":
        raise Conflict("The idempotency key was already used with another body. Use a new key for a new request.")
    if reply.code != "ok":
        raise HoraeError(f"The cluster rejected the change: {reply.code}.")


async def read_after_commit[T](done: str, read: Awaitable[T], *, may_expire: bool = False) -> T:
    """Read back the result of a committed write. Turn a failure into OutcomeUnknown, since the write did happen.

    With `may_expire`, raise NotFound if the result is gone: an idempotency key can outlive it, and no retry would help.
    """
    try:
        return await read
    except HoraeError as error:
        if not error.definite:
            raise
        if may_expire and isinstance(error, NotFound):
            raise NotFound(f"{done} by an earlier request with this idempotency key, and has since expired.") from None
        raise OutcomeUnknown(f"{done}, but this node could not read the result: {error}") from error


async def in_slices[T, Result](propose: Callable[[T], Awaitable[Result]], items: Sequence[T]) -> list[Result]:
    """Propose a command for each item, SLICE at a time, and return the replies."""
    replies: list[Result] = []
    for start in range(0, len(items), SLICE):
        with later_part(is_later=start > 0):
            replies += await asyncio.gather(*map(propose, items[start : start + SLICE]))
    return replies


@contextmanager
def later_part(*, is_later: bool) -> Iterator[None]:
    """Turn a definite failure into OutcomeUnknown if an earlier part of the request has been applied."""
    try:
        yield
    except HoraeError as error:
        if is_later and error.definite:
            raise OutcomeUnknown(f"Part of the request was applied. Retry it. For the rest: {error}") from error
        raise


def _with_caller(command: Command) -> Command:
    """Wrap a command with the current caller's identity, for the audit log."""
    caller = CALLER.get()
    if caller is None or not isinstance(command, _Audited):
        return command
    return Audited(
        now_ms=command.now_ms,
        caller_id=caller.caller_id[:WORD_LENGTH_MAX],
        caller=caller.name[:NAME_LENGTH_MAX],
        address=caller.address[:WORD_LENGTH_MAX],
        command=encode_command(command),
        caller_team=None if caller.teams[1:] else caller.team,  # One team's flood must not remove another's entries.
    )


def _translated(error: log_errors.LogError, slow_disks: str) -> HoraeError:
    match error:
        case log_errors.OutcomeUnknown() if slow_disks:
            return OutcomeUnknown(
                f"The request timed out and may still be applied: {slow_disks}. Retry it to find out."
            )
        case log_errors.OutcomeUnknown():
            return OutcomeUnknown()
        case log_errors.CommandTooLarge():
            return TooLarge(
                f"The change is larger than the limit of {COMMAND_BYTES_MAX // 1024} KiB, which includes all of a "
                "job's fields. Shorten the largest, such as args or the target's body."
            )
        case log_errors.LogOverloaded():
            return Overloaded()
        case log_errors.DiskFull():
            return DiskFull(f"Nothing was changed: {error}. Delete jobs, or run `horae doctor` for other remedies.")
        case _:
            return Unavailable()
