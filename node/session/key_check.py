"""Compare this node's keys with those of the other nodes and of the stored secrets."""

import asyncio
import logging
from collections.abc import Callable

from node.base.keyring import KeyStore
from node.base.tasks import until_next
from statemachine.model.records import KeyReport
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader

CHECK_EVERY_S = 1.0

logger = logging.getLogger(__name__)


def newer_reports(view: ReadView, keys: KeyStore) -> list[KeyReport]:
    """Return the keys of the live nodes that have a newer cluster secret file than this node."""
    keyring = keys.keyring
    reports = (session.keys for session in view.sessions() if session.live and session.keys is not None)
    return [] if keyring is None else [report for report in reports if report.version > keyring.version]


def uses_removed_key(view: ReadView, keys: KeyStore) -> bool:
    """Return whether this node would encrypt with a key that the others have removed."""
    own = keys.report()
    return any(own and own.encryption_keys[0] not in report.encryption_keys for report in newer_reports(view, keys))


class KeyCheck:
    """Detector of missing encryption keys."""

    def __init__(self, keys: KeyStore, reader: StateReader) -> None:
        self._keys = keys
        self._reader = reader

    def outdated(self) -> str | None:
        """Return an error message if this node missed a rotation and cannot decrypt what the others can, else None.

        Such a node takes no claims. If no node has the key, as after a restore, they all carry on, so that jobs
        without secrets still run.
        """
        with self._reader.read_view() as view:
            missing = self._keys.missing(view.secrets_by_key()).keys() - self._keys.decryption_keys.keys()
            if missing and any(missing & set(report.encryption_keys) for report in newer_reports(view, self._keys)):
                return (
                    "this node missed a rotation of the encryption key and runs no jobs; copy the current cluster "
                    "secret file to it"
                )
        return None

    async def run(self, is_current: Callable[[], bool]) -> None:
        """Log each new problem once. A replica that is not current may show keys that are long gone."""
        logged = None
        while True:
            await asyncio.sleep(until_next(CHECK_EVERY_S))
            if not is_current():
                continue
            problem = self.outdated() or self._missing()
            if problem is not None and problem != logged:
                logger.error("%s", problem)
            logged = problem

    def _missing(self) -> str | None:
        with self._reader.read_view() as view:
            missing = self._keys.missing(view.secrets_by_key())
        if not missing:
            return None
        return (
            f"stored secrets need encryption key {', '.join(missing)}, which is not in the cluster secret file; put "
            "that key back, or set the secrets again (docs/runbooks/rotate-keys.md)"
        )
