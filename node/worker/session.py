"""Open, renew and end a worker's session, and commit its reports, through the link."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from node.base.worker_protocol import Propose, Renew
from node.session import lease
from node.session.lease_client import BaseSessionClient, Notify, opened
from node.worker.link import Link
from raftlog.base.errors import LogError
from raftlog.base.interface import DELAY_PER_SCALE_S, Lane, Proposer
from raftlog.base.load import Load
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from statemachine.protocol.codec import decode_command, decode_reply
from statemachine.protocol.commands import ERROR_CODES, Detach, Finish

HEALTHY_RENEWALS = 6
BACKOFF_S_MAX = 8.0
"""Longest delay before an idle worker replaces a session that keeps lapsing early. That happens in an overloaded
cluster, to which each new session adds load. A worker with attempts never waits, as their leases need a session.
"""

logger = logging.getLogger(__name__)


class RemoteLog(Proposer):
    """A Proposer that commits commands through the worker's member."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._commit_s = 0.0

    @property
    def load(self) -> Load:
        """The load as a worker sees it. Its commands also wait in the member's queue, which a lagging replica slows."""
        return Load(self._commit_s, extra_delay_s=DELAY_PER_SCALE_S * (self._link.timeout_scale - 1))

    async def propose(
        self, command: bytes, *, lane: Lane = Lane.WORK, flow: str = "", timeout_s: float = 10.0
    ) -> bytes:
        return _reply_of(await self.propose_many([command], lane=lane, timeout_s=timeout_s))

    async def propose_many(
        self, commands: Sequence[bytes], *, lane: Lane = Lane.WORK, flow: str = "", timeout_s: float = 10.0
    ) -> Sequence[bytes | LogError]:
        messages = [Propose(request_id=self._link.next_id(), command=command) for command in commands]
        now = asyncio.get_running_loop().time
        sent_s = now()
        results = await self._link.request(messages, is_urgent=lane is Lane.URGENT, timeout_s=timeout_s)
        self._commit_s = now() - sent_s
        for command, result in zip(commands, results, strict=True):
            if isinstance(result, bytes) and isinstance(report := decode_command(command), Finish | Detach):
                self._link.output.on_reported(report.run_id)
        return results


def _reply_of(results: Sequence[bytes | LogError]) -> bytes:
    [result] = results
    if isinstance(result, LogError):
        raise result
    return result


@dataclass(kw_only=True, eq=False)
class WorkerSessionClient(BaseSessionClient):
    """The session client of a stateless worker."""

    link: Link
    random: Callable[[], float]
    error: str | None = field(default=None, init=False)
    """The reason why the cluster rejected the last request to open a session."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._short_sessions = 0
        """Consecutive sessions that have not reached HEALTHY_RENEWALS."""
        self._latest = 0
        self._has_latest = asyncio.Event()

    def observe_incarnation(self, incarnation: int) -> None:
        """Record the worker's latest session according to the cluster, which forgets stopped workers."""
        self._latest = max(self._latest, incarnation)
        self._has_latest.set()

    async def _open(self, action: lease.Open, notify: Notify) -> None:
        await self._has_latest.wait()
        if self._short_sessions > 1 and not self.running():
            await asyncio.sleep(self.random() * min(2.0 ** (self._short_sessions - 1), BACKOFF_S_MAX))
        started_until_ms = await self.flush_reports()
        incarnation, sent_s = self._latest + 1, self.clock.boottime()
        command = self._open_command(action, incarnation, VERSION_MIN, VERSION_MAX)
        command = replace(
            command, timeout_scale=self.link.timeout_scale, started_until_ms=started_until_ms.get(self._latest)
        )
        try:
            reply = await self._propose(command)
        except LogError as error:
            self._set_error(str(error))
            # A member with a full queue refuses at once. Send it no more requests than with a session.
            await asyncio.sleep(sent_s + self.config.cluster.renew_every_s - self.clock.boottime())
            notify(lease.Opened(opening=action.opening, code=None))
            return
        if reply.code in ("ok", "stale_incarnation"):
            self.observe_incarnation(incarnation)
            self.error = None
            self._short_sessions = min(self._short_sessions + (reply.code == "ok"), 10)
        else:
            self._set_error(reply.detail or ERROR_CODES.get(reply.code, reply.code))
        notify(opened(action, command, reply.code, sent_s))

    def _set_error(self, error: str) -> None:
        if error != self.error:
            logger.warning("failed to open a session; retrying: %s", error)
        self.error = error

    async def _request_renewal(self, action: lease.Renew) -> str:
        if action.renewal >= HEALTHY_RENEWALS:
            self._short_sessions = 0
        message = Renew(
            request_id=self.link.next_id(),
            incarnation=action.incarnation,
            renewal=action.renewal,
            wall_ms=self.clock.wall_ms(),
            draining=action.draining,
            running=self.running(),
            down=self._down_now(),
        )
        results = await self.link.request([message], is_urgent=True, timeout_s=self.config.propose_timeout_s)
        return decode_reply(_reply_of(results)).code
