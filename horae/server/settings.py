"""What `horae serve` is told: one node of a cluster, where it listens and what it may do."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from executor.http.egress import EgressRules
from horae.server.bind_policy import (
    PROBES_OPEN_DEFAULT,
    ListeningRefused,
    asks_tokens,
    check_http,
    check_raft,
    egress_rules,
    open_probes,
)
from node.base.config import (
    AHEAD_DEFAULT,
    NODE_ID,
    RUNS_KEEP_DAYS_DEFAULT,
    SLOTS_DEFAULT,
    ConfigError,
    NodeConfig,
    check_log_store,
    check_otel_endpoint,
    split_address,
)
from raftlog.base.config import MIB, RaftConfig
from raftlog.transport.tls import RaftTlsFiles

CONTAINER_SLOTS_DEFAULT = 32
"""Containers that run on a node at once: each costs its memory, and the engine's time to start it."""
REQUESTS_PER_S_DEFAULT = 500
RAFT_LOG_MIB_DEFAULT = RaftConfig().log_keep_bytes // MIB
RAFT_LOG_MIB_MAX = 4_096
"""Eight times as much may stand while a copy of the state is under way: half of the map that log and state share."""
LOG_MIB_DEFAULT = 2_048
"""Some two million logs of a few lines, or two thousand of the longest that is kept, unpacked."""
LOG_LEVELS = ("debug", "info", "warning", "error")
LOG_FORMATS = ("text", "json")


@dataclass(frozen=True, kw_only=True, slots=True)
class ServeSettings:
    """What `horae serve` is told. `peers` maps the members' ids to their raft addresses. It includes this node, unless
    that is a worker: no member, so it votes for nothing and listens for no other node."""

    data_dir: Path
    node_id: str
    http: str
    raft: str
    peers: Mapping[str, str]
    cluster_secret_file: Path
    bootstrap: bool = False
    """True at the very first start of a new cluster only: an empty store may then vote."""
    worker: bool = False
    """Run what the members fire, and follow their log, as no member of the cluster."""
    insecure: bool = False
    """Listen elsewhere than on loopback although others on the network could read what is said."""
    tls_cert: Path | None = None
    tls_key: Path | None = None
    """PEM files: the API then speaks TLS, and so do the others of the cluster. Read again when they have changed."""
    tls_ca: Path | None = None
    """PEM file of the authorities that vouch for the other nodes. None: those that the machine knows."""
    raft_tls_cert: Path | None = None
    raft_tls_key: Path | None = None
    raft_tls_ca: Path | None = None
    """PEM files: the nodes' logs then speak TLS to one another, and both sides show a certificate of that authority."""
    auth: str | None = None
    """Of AUTH_MODES. None: tokens are asked for unless the API is on loopback."""
    open: str = PROBES_OPEN_DEFAULT
    """Of PROBES, those that need no token all the same, separated by commas."""
    slots: int = SLOTS_DEFAULT
    container_slots: int = CONTAINER_SLOTS_DEFAULT
    command_slots: int | None = None
    tags: Mapping[str, str] = field(default_factory=dict)
    ahead: int = AHEAD_DEFAULT
    callback_url: str | None = None
    """Where targets reach the API to complete attempts: NodeConfig's."""
    keep_days: float = RUNS_KEEP_DAYS_DEFAULT
    """How long runs stay in the history, in days. The same on every node: whoever leads goes by its own."""
    raft_log_mib: int = RAFT_LOG_MIB_DEFAULT
    """How much of the replicated log is kept, in MiB: a node that was away for longer gets a copy of the state."""
    log_mib: int = LOG_MIB_DEFAULT
    """What the logs of runs may take of this node's disk, in MiB; beyond it those of the runs due first go."""
    log_store: str | None = None
    """Where logs of ended attempts go besides this node's disk: 's3://bucket/prefix'."""
    log_store_endpoint: str | None = None
    """The URL of a server that is not AWS."""
    otel_endpoint: str | None = None
    """Where traces of attempts go: the base of an OTLP receiver that speaks HTTP."""
    allow_link_local: bool = False
    """Let jobs call link-local addresses, those of the cloud's metadata among them."""
    allow_egress: str = ""
    deny_egress: str = ""
    """Networks that jobs may or must not call, separated by commas (executor/http/egress.py)."""
    allow_commands: bool = False
    """Run programs of this machine for jobs, as this node's user: whoever may create a job can then do what it can."""
    docker_socket: str | None = None
    """Run containers with the engine that listens there: a path, or unix:// and a path."""
    allow_host_network: bool = False
    """Let containers use this machine's own network: what listens on its loopback, and its addresses."""
    requests_per_s: int = REQUESTS_PER_S_DEFAULT
    """What one client may ask of the API in a second; 0: no limit. The machine's own are not limited."""
    access_log: bool = False
    """Log a line a request: at hundreds of requests a second that is most of what a node logs."""
    log_level: str = "info"
    log_format: str = "text"

    def node_config(self) -> NodeConfig:
        return NodeConfig(
            node=self.node_id,
            http=self.http,
            raft="" if self.worker else self.raft,
            requires_tokens=self.asks_tokens,
            has_tls=self.has_tls,
            callback_url=self.callback_url,
            slots=self.slots,
            ahead=self.ahead,
            kind_slots=self._kind_slots(),
            tags=self.tags,
            takes_buckets=not self.worker,
            runs_keep_days=self.keep_days,
        )

    def _kind_slots(self) -> dict[str, int]:
        """The default of containers is for big machines; a small one has no more of them than slots."""
        containers = self.container_slots
        if containers == CONTAINER_SLOTS_DEFAULT:
            containers = min(containers, self.slots)
        commands = {} if self.command_slots is None else {"command": self.command_slots}
        return {"container": containers} | commands

    def validate(self) -> None:
        """Raises ConfigError. Looks at no file and opens no socket."""
        self.node_config().validate()
        if self.docker_socket is not None:
            socket_path(self.docker_socket)
        check_log_store(self.log_store, self.log_store_endpoint)
        check_otel_endpoint(self.otel_endpoint)
        self._check_tls()
        self._check_listeners()
        self._check_place()
        for node, address in self.peers.items():
            if NODE_ID.match(node) is None:
                raise ConfigError(f"peers: {node!r} is not a node id")
            split_address(f"peers {node}", address)
        if len(set(self.peers.values())) != len(self.peers):
            raise ConfigError("peers: two nodes have the same address")

    @property
    def has_tls(self) -> bool:
        return self.tls_cert is not None

    def raft_tls_files(self) -> RaftTlsFiles | None:
        """None: the nodes' logs speak no TLS. Raises ConfigError."""
        cert, key, ca = self.raft_tls_cert, self.raft_tls_key, self.raft_tls_ca
        if cert is None and key is None and ca is None:
            return None
        if cert is None or key is None or ca is None:
            missing = "raft-tls-cert" if cert is None else "raft-tls-key" if key is None else "raft-tls-ca"
            raise ConfigError(
                f"{missing}: --raft-tls-cert, --raft-tls-key and --raft-tls-ca go together; give all three"
            )
        return RaftTlsFiles(certificate=cert, key=key, ca=ca)

    @property
    def asks_tokens(self) -> bool:
        return asks_tokens(self.auth, split_address("http", self.http)[0])

    def egress_rules(self) -> EgressRules:
        # The peers count too: a worker that listens on loopback still runs jobs submitted on other machines.
        addresses = {"http": self.http} | {f"peers {node}": address for node, address in self.peers.items()}
        if not self.worker:
            addresses["raft"] = self.raft
        hosts = [split_address(name, address)[0] for name, address in addresses.items()]
        return egress_rules(self.allow_egress, self.deny_egress, self.allow_link_local, hosts)

    def _check_listeners(self) -> None:
        host, _ = split_address("http", self.http)
        try:
            open_probes(self.open)
            self.egress_rules()
            check_http(self.http, host, auth=self.auth, has_tls=self.has_tls, insecure=self.insecure)
            if not self.worker:
                raft_host, _ = split_address("raft", self.raft)
                check_raft(self.raft, raft_host, has_tls=self.raft_tls_files() is not None, insecure=self.insecure)
        except ListeningRefused as refused:
            raise ConfigError(str(refused)) from None

    def _check_tls(self) -> None:
        if (self.tls_cert is None) != (self.tls_key is None):
            missing, given = ("tls-cert", "tls-key") if self.tls_cert is None else ("tls-key", "tls-cert")
            raise ConfigError(f"{missing}: goes with --{given}; give both, or neither")
        if self.tls_ca is not None and not self.has_tls:
            raise ConfigError("tls-ca: vouches for nodes that speak TLS; it needs --tls-cert and --tls-key")
        self.raft_tls_files()

    def _check_place(self) -> None:
        """Whether this node is where its role has it, among the peers or beside them."""
        if self.worker:
            if self.node_id in self.peers:
                raise ConfigError(f"peers: name the members; {self.node_id} is a worker, and so none of them")
            if self.bootstrap:
                raise ConfigError("bootstrap: is for the members' first start; a worker joins a cluster that is there")
        elif self.node_id not in self.peers:
            raise ConfigError(f"peers: must name this node ({self.node_id}) too, unless it is to be a --worker")
        elif self.peers[self.node_id] != self.raft:
            raise ConfigError(f"raft: peers says {self.peers[self.node_id]}, but raft is {self.raft}; write the same")


def socket_path(address: str) -> str:
    """The path in `unix:///path`, or a path as it is. Raises ConfigError: an engine must be on this machine, or what a
    node that died left there would be out of reach."""
    path = address.removeprefix("unix://")
    if not path.startswith("/"):
        raise ConfigError(f"docker_socket {address!r}: must be a Unix socket, such as unix:///var/run/docker.sock")
    return path
