"""The dependencies that all services share."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from node.alerts.sender import AlertSender
from node.archive.store import ArchiveStore
from node.base.clock import Clock
from node.base.config import StorageSettings
from node.base.keyring import KeyStore
from node.base.right_of_way import RightOfWay
from node.service.core.proposer import Proposer
from node.service.core.reads import Reads
from raftlog.base.interface import Log


@dataclass(frozen=True, kw_only=True, slots=True)
class Identity:
    """A node's identity and its configured peers."""

    node: str
    raft_addresses: Mapping[str, str]
    """Raft addresses by node ID, including this node's."""
    tzdata: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Dependencies:
    """Everything that a typical service needs from the rest of the node."""

    identity: Identity
    keys: KeyStore
    log: Log
    reads: Reads
    proposer: Proposer
    archive: ArchiveStore
    alerts: AlertSender
    clock: Clock
    right_of_way: RightOfWay
    new_id: Callable[[], str]
    random: Callable[[], float]
    random_bytes: Callable[[int], bytes]
    allow_link_local: bool
    """True if jobs may call link-local addresses."""
    storage_settings: StorageSettings = ()
    backup_interval_s: int | None = None
    """None if this node takes no scheduled backups."""


class BaseService:
    """A service with shortcuts to the most used dependencies."""

    def __init__(self, deps: Dependencies) -> None:
        self._deps = deps
        self._reads = deps.reads
        self._proposer = deps.proposer
        self._sealer = deps.proposer.sealer
        self._clock = deps.clock
