"""Seal the credentials that an earlier release has stored in plain text. Active on the leader only.

The scan goes through every table that can hold one, in small steps from a replicated place. It repeats until a whole
pass finds nothing, so a row that was changed or copied during a pass is not missed. It then never runs again.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from hashlib import sha256

from msgspec.structs import replace

from node.alerts.destinations import masked
from node.base.context import NodeContext, NodePart
from node.base.encryption import DataKey, DecryptionError, MissingKey, SecretCipher
from node.base.proposals import commit
from node.interface.placeholders import PLACEHOLDER, masked_error, masked_webhook
from node.policy.sealing import DataKeys, data_key_name, new_data_key, plain_credentials, sealed_record
from node.session.key_check import uses_removed_key
from raftlog.base.config import COMMAND_BYTES_MAX
from raftlog.base.errors import LogError
from raftlog.base.interface import Role
from statemachine.access.sealing import SEALING_VERSION, StoredRow
from statemachine.model.job_spec import Notify
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, DATA_KEY_TEAM, SEALED_ROWS_MAX
from statemachine.model.records import NotificationFailure, SealingPass
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import AddDataKey, SealedRow, SealRows
from statemachine.queries.read_view import ReadView

SETTLE_S = 2 * CLOCK_SKEW_MAX_MS / 1000
"""Wait before a pass. By then, a plain job that was proposed just before the upgrade has been stored or rejected."""
SLEEP_RATIO = 4
"""Ratio of sleep to work between steps, which limits the scan to 20% of the event loop."""
SLEEP_S_MIN = 0.01
STEP_BYTES_MAX = COMMAND_BYTES_MAX - 32 * 1024
"""Size of the rows of one step, unless it has only one. The rest of the command is for their keys and digests."""
ROW_BYTES_MAX = COMMAND_BYTES_MAX - 1024

logger = logging.getLogger(__name__)


class SealingLoop(NodePart):
    """Loop that seals stored credentials after an upgrade."""

    def __init__(self, context: NodeContext, *, random_bytes: Callable[[int], bytes]) -> None:
        super().__init__(context)
        self._random_bytes = random_bytes
        self._cipher = SecretCipher(self._config.keys)
        self._work_s = 0.0

    async def run(self) -> None:
        while True:
            with self._reader.read_view() as view:
                is_upgraded = view.cluster_version() >= SEALING_VERSION
                is_finished = view.sealing_scan().place().table is None
            if is_finished:
                return
            await asyncio.sleep(SETTLE_S)
            while is_upgraded and await self.step():  # noqa: ASYNC110
                await asyncio.sleep(max(SLEEP_S_MIN, SLEEP_RATIO * self._work_s))

    async def step(self) -> bool:
        """Seal one batch. Return whether this pass has more to do."""
        if self._log.status.role is not Role.LEADER:
            return False
        started_s = self._clock.monotonic()
        with self._reader.read_view() as view:
            command = self._next_command(view)
        self._work_s = self._clock.monotonic() - started_s
        if command is None:
            return False
        try:
            reply = await commit(self._log, command, self._config.propose_timeout_s)
        except LogError as error:
            logger.warning("failed to encrypt stored credentials: %s", error)
            return False
        if type(command) is SealRows and command.place.table is None:
            logger.info("finished encrypting the stored credentials")
        return reply.code == "ok" and (isinstance(command, AddDataKey) or bool(command.place.after))

    def _next_command(self, view: ReadView) -> SealRows | AddDataKey | None:
        """Return the next step, or the data key that it needs, or None if this node has nothing to do."""
        keyring, now_ms = self._config.keys.keyring, self._clock.wall_ms()
        if keyring is None or uses_removed_key(view, self._config.keys):
            return None
        name, keys = data_key_name(keyring), DataKeys(view, self._cipher)
        try:
            return _next_step(view, lambda: keys.get(name), now_ms)
        except MissingKey, DecryptionError:
            exists = view.secret(DATA_KEY_TEAM, name) is not None
            return None if exists else new_data_key(name, self._cipher, self._random_bytes, now_ms)


def _next_step(view: ReadView, key: Callable[[], DataKey], now_ms: int) -> SealRows | None:
    scan = view.sealing_scan()
    place = scan.place()
    if place.table is None:
        return None
    rows: list[SealedRow] = []
    size = 0
    for number, row in enumerate(scan.rows_after(place.table, place.after)):
        value = _sealed_value(view, row, key)
        size += len(value)
        if number and (number == SEALED_ROWS_MAX or size > STEP_BYTES_MAX):
            return SealRows(now_ms=now_ms, rows=tuple(rows), place=place)
        if value != row.value:
            rows.append(
                SealedRow(table=row.table, key=row.key, value=value, expected_digest=sha256(row.value).digest())
            )
        place = SealingPass(table=row.table, after=row.key, has_found=place.has_found or bool(rows))
    return SealRows(
        now_ms=now_ms, rows=tuple(rows), place=SealingPass() if place.has_found else SealingPass(table=None)
    )


def _sealed_value(view: ReadView, row: StoredRow, key: Callable[[], DataKey]) -> bytes:
    """Return a row's value without plain credentials."""
    record = row.record()
    if row.table == "notification_failures":
        failures = _masked_failures(record, _notify_of(view, row.key.decode()))
        return row.value if failures == record else encode(failures)
    if not (credentials := plain_credentials(record)):
        return row.value
    if row.table == "outbox" and record.error:
        record = replace(record, error=masked_error(record.error, record.url))
    value = encode(sealed_record(record, credentials, key()))
    if len(value) <= ROW_BYTES_MAX:
        return value
    logger.error("version %d of job %s is too large to encrypt its credentials", record.version, record.job_id)
    return row.value


def _notify_of(view: ReadView, job_id: str) -> Notify:
    job = view.job(job_id)
    team = job and view.team(job.team)
    return (job and job.notify) or (team and team.notify) or Notify()


def _masked_failures(failures: Sequence[NotificationFailure], notify: Notify) -> list[NotificationFailure]:
    """Name each destination as the sealed settings do. Of two failures that then have one name, the newer stays."""
    by_name: dict[str, NotificationFailure] = {}
    for failure in failures:
        name, error = failure.destination, failure.error
        if PLACEHOLDER not in name and name not in notify.destinations:
            error = masked_error(error, name)
            name = notify.url if masked_webhook(name) == notify.url else masked(name)
        by_name.setdefault(name, replace(failure, destination=name, error=error))
    return list(by_name.values())
