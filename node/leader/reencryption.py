"""Re-encrypt stored secrets and data keys under the primary encryption key. Active on the leader only.

Each record names its key, so the work resumes after a failover. The state machine counts the secrets of each key, so an
idle check reads no secrets.
"""

import asyncio
import logging
from collections.abc import Callable
from hashlib import sha256
from itertools import islice

from node.base.context import NodeContext, NodePart
from node.base.encryption import DecryptionError, SecretCipher
from node.base.proposals import commit
from node.base.tasks import until_next
from node.session.key_check import newer_reports
from raftlog.base.errors import LogError
from raftlog.base.interface import Role
from statemachine.model.limits import REENCRYPTED_SECRETS_MAX
from statemachine.protocol.commands import ReencryptItem, ReencryptSecrets
from statemachine.queries.read_view import ReadView

IDLE_S = 1.0
STEP_PAUSE_S = 0.01
SCANNED_MAX = 256
"""Secrets read in one step."""

logger = logging.getLogger(__name__)


class ReencryptionLoop(NodePart):
    """Loop that moves secrets to the primary key in small batches."""

    def __init__(self, context: NodeContext, *, random_bytes: Callable[[int], bytes]) -> None:
        super().__init__(context)
        self._random_bytes = random_bytes
        self._cipher = SecretCipher(self._config.keys)
        self._after: tuple[str, str] | None = None
        self._corrupt: set[tuple[str, str, int]] = set()

    async def run(self) -> None:
        has_more = False
        while True:
            await asyncio.sleep(STEP_PAUSE_S if has_more else until_next(IDLE_S))
            has_more = await self.step()

    async def step(self) -> bool:
        """Re-encrypt one batch. Return whether this pass over the secrets has more to do."""
        if self._log.status.role is not Role.LEADER:
            return False
        with self._reader.read_view() as view:
            items = self._next_batch(view)
        if items:
            command = ReencryptSecrets(now_ms=self._clock.wall_ms(), items=tuple(items))
            try:
                await commit(self._log, command, self._config.propose_timeout_s)
            except LogError as error:
                logger.warning("failed to re-encrypt secrets: %s", error)
                return False
        return self._after is not None

    def _next_batch(self, view: ReadView) -> list[ReencryptItem]:
        after, self._after = self._after, None
        old_keys = self._old_keys(view)
        items: list[ReencryptItem] = []
        for secret in islice(view.secrets_and_data_keys(None, after), SCANNED_MAX if old_keys else 0):
            self._after = (secret.team, secret.name)
            if secret.key not in old_keys:
                continue
            try:
                renewed = self._cipher.encrypt(secret, self._cipher.decrypt(secret), self._random_bytes)
            except DecryptionError:
                if (*self._after, secret.version) not in self._corrupt:
                    self._corrupt.add((*self._after, secret.version))
                    logger.error("cannot re-encrypt corrupt secret %s of team %s; set it again", *self._after[::-1])
                continue
            items.append(ReencryptItem(secret=renewed, expected_digest=sha256(secret.sealed).digest()))
            if len(items) == REENCRYPTED_SECRETS_MAX:
                break
        return items

    def _old_keys(self, view: ReadView) -> set[str]:
        """Return the keys to move away from. A leader with an older file than another node would undo its work."""
        keys = self._config.keys
        keyring = keys.keyring
        if keyring is None or keyring.encryption_key.staged is not None:
            return set()
        old_keys = (view.secrets_by_key().keys() & keys.decryption_keys) - {keyring.encryption_key.fingerprints[0]}
        return set() if not old_keys or newer_reports(view, keys) else old_keys
