"""The conversion of a member's data directory, as raftlog's upgrade uses it."""

from typing import Any

from statemachine.cluster.pause import begin_downtime
from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from statemachine.protocol.codec import decode_session
from statemachine.store.checksums import Transaction
from statemachine.store.tables import read_applied_index
from statemachine.upgrade import levelling
from statemachine.upgrade.convert import convert
from statemachine.upgrade.formats import old_version

_SOURCE = "the data directory"


class ConvertedState:
    """A converted state that is not committed yet. It implements raftlog's protocol of the same name."""

    def __init__(self, state: Transaction) -> None:
        self._state = state
        self.index = read_applied_index(state, state.tables)

    def digest(self) -> bytes:
        self._state.save()
        return self._state.ledger.digest()

    def live_replicas(self) -> set[str]:
        """A worker has no Raft address."""
        sessions = (decode_session(value) for _, value in self._state.cursor(db=self._state.tables.sessions))
        return {session.node for session in sessions if session.live and session.raft}

    def copy_differences(self) -> levelling.Exchange:
        return levelling.copy_differences(self._state)

    def answer(self, request: bytes) -> bytes:
        return levelling.answer(self._state, request)


class StateConverter:
    """Implements raftlog's `Converter` protocol."""

    def versions(self) -> tuple[int, int, int]:
        return VERSION_MIN, VERSION_MAX, 0

    def is_old(self, environment: Any, transaction: Any) -> bool:
        """Raise UnsupportedVersion for a format that this release cannot open."""
        return old_version(environment, transaction, _SOURCE) is not None

    def convert(self, environment: Any, transaction: Any) -> ConvertedState:
        version = old_version(environment, transaction, _SOURCE)
        assert version is not None, "only an old state is converted"
        state = convert(environment, transaction, version)
        begin_downtime(state, state.tables)
        return ConvertedState(state)
