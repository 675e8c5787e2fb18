"""Node configuration.

`ClusterSettings` must be identical on all nodes, because one node holds a lease and another expires it. All other
settings are per node. `NodeConfig.validate` also checks the constraints between settings.
"""

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from executor.base.output_limits import ATTEMPT_LOG_MIB_DEFAULT
from node.base.keyring import KeyStore
from node.base.names import label_error
from statemachine.model.limits import CLOCK_SKEW_MAX_MS, DAY_S, FIRE_AHEAD_MAX_MS, MEMBER_RENEWALS_FACTOR, TAGS_MAX
from statemachine.model.records import Token

SLOTS_DEFAULT = 2_048
"""Concurrent attempts per node. A waiting HTTP call costs little, and a burst of slow calls needs thousands."""
NODE_SLOTS_MAX = 100_000
AHEAD_MAX = 1_000_000
AHEAD_DEFAULT = 200_000
"""Claims that a node may hold before they are due: two members can take a burst of nearly 400,000 runs."""
RUNS_KEEP_DAYS_DEFAULT = 90.0
"""Days of run history."""
ARCHIVE_AFTER_S_DEFAULT = 180
ARCHIVE_WAIT_S_DEFAULT = 6 * 3600
GC_THRESHOLDS = (50_000, 3, 500)
"""Garbage collector thresholds for the node, Raft and worker processes.

They allocate many short-lived objects with few cycles, and hold tens of thousands of long-lived objects that a full
collection would traverse in the middle of a burst. The middle generation is small, because collecting it stops the
process: a million objects take a third of a member's lease.
"""
REQUESTS_PER_S_DEFAULT = 500
"""API requests per client: far more than a user, script or dashboard needs, but too few to starve other clients."""
REQUESTS_PER_S_MAX = 1_000_000
SHUTDOWN_TIMEOUT_S_DEFAULT = 20.0
"""With the other shutdown steps, this fits in the 30 s after which Kubernetes sends SIGKILL."""
SHUTDOWN_TIMEOUT_S_MAX = DAY_S
WARM_UP_MS = 15_000
"""Time before their release at which an executor learns of attempts. Opening hundreds of connections takes seconds."""
COVER_MS = 2_500
"""Ticks up to this far beyond the look-ahead are fired along with a due tick of the same job. A job that runs every
second then needs one Fire item every few seconds instead of one per tick.
"""
NODE_ID = re.compile(r"[a-z0-9][a-z0-9_.-]{0,62}\Z")
OTEL_ENDPOINT = re.compile(r"https?://[^/\s@?#]+(/[^\s@?#]*)?\Z")
CALLBACK_URL = re.compile(r"https?://[^/?#\s]+(/[^?#\s]*[^/?#\s])?")
"""A base URL without a trailing slash."""

StorageSettings = tuple[tuple[str, str | int], ...]
"""The names and values of the settings that a backup records, because a restored cluster needs them again."""


class ConfigError(Exception):
    """An invalid setting or combination of settings. The message is one line for the operator."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClusterSettings:
    """Settings that must be identical on all nodes."""

    session_ttl_s: float = 6.0
    """Time without a renewal after which the leader expires a session. A pause of a few seconds is harmless."""
    member_lease_s: float = 3.0
    """Replaces the TTL for a member that has no Raft connection to the leader, so that a killed member's runs move
    within 4 s. A member cannot know whether the leader sees a connection, so it always fences itself by this time.
    Leaders rely on this value in every build: raising it needs a new cluster version.
    A lease short enough for a 2 s failover would end during an ordinary election, and kill calls on healthy nodes.
    """
    renew_every_s: float = 1.5
    """Renewal interval of a worker. Four renewals per TTL tolerate two consecutive losses."""
    fence_fraction: float = 0.7
    """Fraction of the TTL, counted from sending the last acknowledged renewal, after which no attempt starts."""
    kill_fraction: float = 0.9
    """Fraction of the TTL by which the running attempts that have no lease of their own have been killed."""
    kill_time_s: float = 0.3
    """Time allowed for killing attempts. Killing starts this much earlier."""
    drift_fraction: float = 0.01
    """Tolerated difference in clock rate between nodes, about 100 times that of a typical quartz oscillator."""
    suspect_after_s: float = 2.0
    """Time without a renewal after which a node loses its buckets. Longer than one renewal plus a slow commit."""
    grant_after_stall_s: float = 1.0
    """A leader that stalls this long may have missed renewals, so it restarts the expiry timer of every session."""
    look_ahead_s: float = 5.0
    """Time by which runs are created and claimed before they are due. Longer than an election, so none starts late."""

    @property
    def fence_s(self) -> float:
        return self.session_ttl_s * self.fence_fraction

    @property
    def kill_s(self) -> float:
        return self.session_ttl_s * self.kill_fraction - self.kill_time_s

    @property
    def member_renew_every_s(self) -> float:
        return self.renew_every_s / MEMBER_RENEWALS_FACTOR

    @property
    def member_fence_s(self) -> float:
        return self.member_lease_s * self.fence_fraction

    def scaled(self, factor: int) -> ClusterSettings:
        """Return the settings for a session with this timeout scale."""
        names = ("session_ttl_s", "member_lease_s", "suspect_after_s")
        return replace(self, **{name: getattr(self, name) * factor for name in names})

    def lease_kill_s(self, lease_s: float) -> float:
        """Return the time after a renewal at which an attempt with this lease is killed."""
        return lease_s * (1 - self.drift_fraction) - self.kill_time_s

    def errors(self) -> list[str]:
        """Return a message for each violated constraint."""
        checks = (
            (
                self.kill_s + self.kill_time_s + self.session_ttl_s * self.drift_fraction < self.session_ttl_s,
                "kill_fraction: too high; attempts must be killed before session_ttl_s ends, even with clock drift",
            ),
            (
                self.fence_s < self.kill_s,
                "fence_fraction: must be below kill_fraction - kill_time_s / session_ttl_s, when killing starts",
            ),
            (
                self.renew_every_s * 2 < self.fence_s,
                "renew_every_s: must be below half of fence_fraction * session_ttl_s, to tolerate a slow renewal",
            ),
            (
                self.member_renew_every_s * 2 < self.member_fence_s < self.lease_kill_s(self.member_lease_s),
                "member_lease_s: too short; a member needs time for two renewals, and then time to kill its attempts",
            ),
            (self.member_lease_s <= self.session_ttl_s, "member_lease_s: must not be longer than session_ttl_s"),
            (
                self.renew_every_s < self.suspect_after_s,
                "suspect_after_s: must be longer than renew_every_s, or every node is always suspect",
            ),
            (self.suspect_after_s < self.session_ttl_s, "suspect_after_s: must be shorter than session_ttl_s"),
            (
                self.suspect_after_s < self.look_ahead_s,
                "look_ahead_s: must be longer than suspect_after_s, or ticks fire late when a node fails",
            ),
            (
                self.grant_after_stall_s < self.suspect_after_s,
                "grant_after_stall_s: must be shorter than suspect_after_s, or a stalled leader suspects healthy nodes",
            ),
            (
                self.look_ahead_s * 1000 + COVER_MS + CLOCK_SKEW_MAX_MS <= FIRE_AHEAD_MAX_MS,
                "look_ahead_s: too long; the cluster rejects ticks that are fired so far ahead",
            ),
        )
        return [message for holds, message in checks if not holds]


@dataclass(frozen=True, kw_only=True, slots=True)
class ArchiveSettings:
    """When runs move to the history archive. The leader's values apply."""

    after_s: float = ARCHIVE_AFTER_S_DEFAULT
    """Time for which a finished run stays in the database."""
    wait_s: float = ARCHIVE_WAIT_S_DEFAULT
    """Further time after which fewer than `file_runs_min` runs are written to a file."""
    file_runs_min: int = 2_000
    merge_files: int = 8
    """Number of files of similar size that are merged into one."""
    grace_s: float = 600.0
    """Time for which a file is kept after it left the manifest, for queries and backups in progress."""

    @property
    def every_s(self) -> float:
        """Interval between passes."""
        return min(self.wait_s, 20.0)


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeConfig:
    """Settings of one node."""

    node: str
    http: str
    """The advertised API address, which may differ from the listen address."""
    raft: str
    """The advertised Raft address, or "" for a worker."""
    public_url: str | None = None
    """Base URL of the API behind a reverse proxy, without a trailing slash."""
    cluster: ClusterSettings = field(default_factory=ClusterSettings)
    timeout_scale: int = 1
    """Factor for the timeouts of this member's sessions and those of its workers. Each session records its own."""
    hold_cluster_version: bool = False
    """Keep the cluster version from rising (see version_hold.py)."""
    clock_hold_s: float = 300.0
    """Time for which the cluster keeps its own time after the wall clocks have jumped. The leader's value applies."""
    keys: KeyStore = field(default_factory=KeyStore, repr=False, compare=False)
    """The cluster secret and encryption key, which can change while the node runs."""
    requires_tokens: bool = False
    """Enable authentication for the whole cluster when this node joins."""
    storage_settings: StorageSettings = ()
    first_token: Token | None = None
    """An admin token to create if this node is the one that enables authentication."""
    has_tls: bool = False
    """True if the API uses TLS."""
    callback_url: str | None = None
    """Base URL at which targets reach the API, such as a load balancer. Defaults to `public_url` or `own_url`."""
    slots: int = SLOTS_DEFAULT
    ahead: int = AHEAD_DEFAULT
    kind_slots: Mapping[str, int] = frozendict()
    """Slot limit per target type. A type that is not listed may use all slots."""
    connections_max: int = NODE_SLOTS_MAX
    """Concurrent HTTP attempts for which there are file descriptors. Unlike `kind_slots`, it does not limit claims,
    because a burst needs many of them ahead of time.
    """
    tags: Mapping[str, str] = frozendict()
    """Node tags, matched against the `run_on` of jobs."""
    takes_buckets: bool = True
    """False on a worker, which runs attempts but fires no ticks."""
    local_workers: tuple[str, ...] = ()
    """IDs of the workers that this node runs beside itself. They are drained with it."""
    step_every_s: float = 0.1
    """Maximum sleep of the runner and the ticker. Events and timers wake them earlier."""
    coordinator_every_s: float = 0.25
    """Interval at which the leader checks sessions and buckets: an eighth of `suspect_after_s`."""
    rescan_every_s: float = 1.0
    """Interval at which the ticker rescans its whole look-ahead, in case an event was lost."""
    reconcile_every_s: float = 5.0
    """Interval at which the release timers are reconciled with the claims in the state, in case an event was lost."""
    quorum_probe_every_s: float = 1.0
    """Interval of the quorum probe that drives /readyz and bounds the staleness of local reads."""
    start_report_after_s: float = 1.0
    """Only attempts that run longer than this report their start, which saves short attempts one command."""
    late_result_grace_s: float = 0.05
    """Delay before killing the attempts of a lapsed session. Results that arrived while the process was paused are read
    and reported in this time, so that the state machine can reject and count them.
    """
    propose_timeout_s: float = 5.0
    """Time for which one of the node's own proposals is retried under the same id."""
    releases_in_flight_max: int = 1_024
    """Release commands in flight."""
    shutdown_timeout_s: float = SHUTDOWN_TIMEOUT_S_DEFAULT
    """Time that HTTP calls get to finish during shutdown before they are killed and their runs requeued."""
    stop_attempts_on_exit: bool = False
    """Stop commands and containers at shutdown, instead of leaving them running for the next start."""
    attempt_log_mib: int = ATTEMPT_LOG_MIB_DEFAULT
    """Output that is kept of each attempt."""
    host: str = ""
    """Identifies the machine and data directory across restarts (see `AttemptLease.host`)."""
    runs_keep_days: float = RUNS_KEEP_DAYS_DEFAULT
    """Days of run history, unless the job or team overrides it. The leader's value applies."""
    archive: ArchiveSettings = field(default_factory=ArchiveSettings)
    logs_keep_days: int = 7
    """Days that run logs are kept."""

    @property
    def own_url(self) -> str:
        """Base URL of this node's API."""
        return f"{'https' if self.has_tls else 'http'}://{self.http}"

    @property
    def api_url(self) -> str:
        """Base URL that targets use to complete attempts asynchronously."""
        return self.callback_url or self.public_url or self.own_url

    def validate(self) -> None:
        """Raise ConfigError listing every violated constraint."""
        errors = self.cluster.errors() + [message for holds, message in self._node_checks() if not holds]
        if errors:
            raise ConfigError("; ".join(errors))

    def _tag_errors(self) -> list[tuple[str, str, str | None]]:
        return [(name, value, label_error(name, value)) for name, value in self.tags.items()]

    def _node_checks(self) -> tuple[tuple[bool, str], ...]:
        return (
            (
                NODE_ID.match(self.node) is not None,
                f"node id {self.node!r}: must be 1-63 characters of a-z 0-9 . _ - and start with a letter or digit",
            ),
            (
                self.callback_url is None or CALLBACK_URL.fullmatch(self.callback_url) is not None,
                f"callback_url {self.callback_url!r}: must be an absolute URL without a trailing slash, "
                "such as https://horae.example",
            ),
            (1 <= self.slots <= NODE_SLOTS_MAX, f"slots: must be 1 to {NODE_SLOTS_MAX:,}"),
            (0 <= self.ahead <= AHEAD_MAX, f"ahead: must be 0 to {AHEAD_MAX:,}"),
            *(
                (0 <= limit <= self.slots, f"{kind}_slots: must be 0 to slots ({self.slots})")
                for kind, limit in self.kind_slots.items()
            ),
            (len(self.tags) <= TAGS_MAX, f"tag: a node may have at most {TAGS_MAX} tags"),
            *((error is None, f"tag {name}={value}: {error}") for name, value, error in self._tag_errors()),
            (
                self.coordinator_every_s * 2 <= self.cluster.grant_after_stall_s,
                "coordinator_every_s: must be at most half of grant_after_stall_s, or an idle leader appears stalled",
            ),
            (
                self.step_every_s + self.late_result_grace_s < self.cluster.kill_time_s,
                "step_every_s: must be below kill_time_s - late_result_grace_s, or attempts are killed too late",
            ),
            (
                0 <= self.shutdown_timeout_s <= SHUTDOWN_TIMEOUT_S_MAX,
                f"shutdown_timeout: must be 0 to {SHUTDOWN_TIMEOUT_S_MAX} seconds",
            ),
        )


def split_address(name: str, address: str) -> tuple[str, int]:
    """Split 'host:port' or '[v6]:port'. Raise ConfigError, naming the setting `name`, if it is malformed."""
    host, colon, port = address.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65536:
        raise ConfigError(f"{name} {address!r}: must be HOST:PORT, such as 127.0.0.1:8101")
    return host, int(port)


def is_loopback(host: str) -> bool:
    """Return True only if `host` is certainly unreachable from other machines."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def check_otel_endpoint(address: str | None) -> None:
    """Raise ConfigError for an invalid address. The message omits the address because it may contain a password."""
    if address is not None and OTEL_ENDPOINT.match(address) is None:
        raise ConfigError(
            "otel-endpoint: must be like http://collector:4318, without credentials; set credentials in "
            "OTEL_EXPORTER_OTLP_HEADERS"
        )
