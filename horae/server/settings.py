"""Settings of `horae serve` and their validation."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from urllib.parse import urlsplit

from executor.grpc import library as grpc_library
from executor.http.egress import EgressRules, parse_networks
from horae.server.bind_policy import (
    check_advertised,
    check_http,
    check_public_url,
    check_raft,
    is_wildcard,
    open_probes,
    requires_tokens,
)
from horae.server.execution import ExecutionSettings, blaming
from httpapi.framework.proxy import LOOPBACK, ReverseProxy
from node.alerts.sender import check_smtp_url
from node.base.config import (
    ARCHIVE_AFTER_S_DEFAULT,
    ARCHIVE_WAIT_S_DEFAULT,
    NODE_ID,
    REQUESTS_PER_S_DEFAULT,
    RUNS_KEEP_DAYS_DEFAULT,
    ArchiveSettings,
    ConfigError,
    NodeConfig,
    StorageSettings,
    is_loopback,
    split_address,
)
from node.base.s3 import check_s3_store
from raftlog.base.config import MIB, RaftConfig
from raftlog.storage.disk import map_bytes_for
from raftlog.transport.tls import RaftTlsFiles
from statemachine.model.records import Token

FIRST_TOKEN_DIGEST = re.compile(r"([0-9A-Z]{26}):([0-9a-f]{64})")
CERTIFICATE_HOST = re.compile(r"(\*\.)?[\w.-]{1,253}|[0-9a-fA-F.]*:[0-9a-fA-F.]*:[0-9a-fA-F:.]*", re.ASCII)
OWN_CERTIFICATE_NAME = "node.pem"
_default_map_bytes = cache(map_bytes_for)


@dataclass(frozen=True, kw_only=True, slots=True)
class ServeSettings(ExecutionSettings):
    """Settings of one node. Each field is documented by the `horae serve` option of the same name.

    `peers` maps member IDs to Raft addresses. It includes this node.
    """

    data_dir: Path
    node_id: str
    http: str
    raft: str
    peers: Mapping[str, str]
    cluster_secret_file: Path
    grpc_listen: str | None = None
    advertise_http: str | None = None
    advertise_raft: str | None = None
    public_url: str | None = None
    smtp_url: str | None = field(default=None, repr=False)
    trusted_proxies: str | None = None
    bootstrap: bool = False
    """Allow this node to found a new cluster, if all members turn out to have empty data directories."""
    bootstrap_wait_s: int = 5
    """Members dial a missing one at least every 3 s. Launchers that have just created the whole cluster use 0."""
    insecure: bool = False
    tls_cert: Path | None = None
    tls_key: Path | None = None
    tls_ca: Path | None = None
    tls_ca_key: Path | None = None
    tls_names: str = ""
    tls_days: float = 365
    raft_tls_cert: Path | None = None
    raft_tls_key: Path | None = None
    raft_tls_ca: Path | None = None
    auth: str | None = None
    """One of AUTH_MODES. If unset, tokens are required unless the API listens on loopback."""
    sso_config: Path | None = None
    first_token_digest: str | None = None
    open: str = "healthz,readyz"
    """Metrics are not open by default because they contain team names."""
    local_workers: int = 0
    keep_days: float = RUNS_KEEP_DAYS_DEFAULT
    """Days to keep run history. Should match on all nodes, because only the current leader's value is used."""
    archive_after_s: int = ARCHIVE_AFTER_S_DEFAULT
    archive_wait_s: int = ARCHIVE_WAIT_S_DEFAULT
    archive_store: str | None = None
    archive_store_endpoint: str | None = None
    raft_log_mib: int = RaftConfig().log_keep_bytes // MIB
    timeout_scale: int = 1
    hold_cluster_version: bool = False
    log_mib: int = 2_048
    """Enough for about two million short logs, or two hundred uncompressed logs of 10 MiB."""
    log_store: str | None = None
    log_store_endpoint: str | None = None
    db_max_mib: int | None = None
    backup_store: str | None = None
    backup_store_endpoint: str | None = None
    backup_interval_s: int = 3600
    backup_keep: int = 48
    requests_per_s: int = REQUESTS_PER_S_DEFAULT
    access_log: bool = False
    audit_log: Path | None = None

    def node_config(self) -> NodeConfig:
        return replace(
            self.execution_config(self.node_id),
            http=self.advertised_http,
            raft=self.advertised_raft,
            public_url=self.public_url and self.public_url.rstrip("/"),
            requires_tokens=self.requires_tokens,
            first_token=self._first_token(),
            storage_settings=self._storage_settings(),
            has_tls=self.has_tls,
            local_workers=self.local_worker_ids,
            timeout_scale=self.timeout_scale,
            hold_cluster_version=self.hold_cluster_version,
            runs_keep_days=self.keep_days,
            archive=ArchiveSettings(after_s=self.archive_after_s, wait_s=self.archive_wait_s),
        )

    @property
    def map_bytes(self) -> int:
        """The size of the LMDB map, which must be the same in the node process and the Raft process."""
        return _default_map_bytes(self.data_dir) if self.db_max_mib is None else self.db_max_mib * MIB

    @property
    def local_worker_ids(self) -> tuple[str, ...]:
        return tuple(f"{self.node_id}-w{number}" for number in range(1, self.local_workers + 1))

    @property
    def advertised_raft(self) -> str:
        """The Raft address that other nodes connect to. Raises ConfigError."""
        host, _ = split_address("raft", self.raft)
        return self.advertise_raft or (self.peers.get(self.node_id, "") if is_wildcard(host) else self.raft)

    @property
    def advertised_http(self) -> str:
        """The API address that other nodes connect to. Raises ConfigError."""
        host, port = split_address("http", self.http)
        if self.advertise_http is None and is_wildcard(host) and self.advertised_raft:
            return f"{self.advertised_raft.rpartition(':')[0]}:{port}"
        return self.advertise_http or self.http

    def reverse_proxy(self) -> ReverseProxy:
        """Return the reverse proxy settings. Raises ConfigError."""
        text = self.trusted_proxies
        with blaming("trusted-proxies", ConfigError):
            trusted = parse_networks((LOOPBACK if self.public_url else "") if text is None else text)
        return ReverseProxy(public_url=self.node_config().public_url, trusted=trusted)

    def _api_hosts(self) -> list[str]:
        """Return every host at which the API can be reached, starting with the listen address."""
        hosts = [split_address("http", self.http)[0], split_address("advertise-http", self.advertised_http)[0]]
        hosts += [] if self.grpc_listen is None else [split_address("grpc-listen", self.grpc_listen)[0]]
        return hosts if self.public_url is None else [*hosts, urlsplit(self.public_url).hostname or ""]

    def _storage_settings(self) -> StorageSettings:
        names = [f"{kind}_store{suffix}" for kind in ("log", "archive", "backup") for suffix in ("", "_endpoint")]
        names += ["backup_interval_s", "backup_keep"] if self.backup_store else []
        return tuple((name, value) for name in names if (value := getattr(self, name)) is not None)

    def _first_token(self) -> Token | None:
        """Return the admin token that `first_token_digest` describes. Raises ConfigError."""
        if self.first_token_digest is None:
            return None
        match = FIRST_TOKEN_DIGEST.fullmatch(self.first_token_digest)
        if match is None:
            raise ConfigError("first-token-digest: must be the token's ID, a colon and the token's SHA-256 in hex")
        return Token(token_id=match[1], name="admin", role="admin", digest=bytes.fromhex(match[2]), created_ms=0)

    def validate(self) -> None:
        """Raise ConfigError for invalid settings. Reads no files and opens no sockets."""
        self._check_addresses()
        self.node_config().validate()
        self.check_execution()
        check_s3_store(self.log_store, self.log_store_endpoint, "log-store")
        check_s3_store(self.archive_store, self.archive_store_endpoint, "archive-store")
        in_s3 = self.backup_store is not None and "://" in self.backup_store
        check_s3_store(self.backup_store if in_s3 else None, self.backup_store_endpoint, "backup-store")
        if not all(map(NODE_ID.match, self.local_worker_ids)):
            raise ConfigError("local-workers: the node ID is too long to append -wNUMBER; use a shorter one")
        if self.smtp_url is not None:
            with blaming("smtp-url", ConfigError):
                check_smtp_url(self.smtp_url)
        self._check_tls()
        self._check_listeners()
        self._check_membership()
        for node in self.peers:
            if NODE_ID.match(node) is None:
                raise ConfigError(
                    f"peers: {node!r} is not a valid node ID; use 1 to 63 lowercase letters, digits, '_', '.' or '-', "
                    "starting with a letter or digit"
                )
        if len(set(self.peers.values())) != len(self.peers):
            raise ConfigError("peers: two nodes have the same address; give each node its own HOST:PORT")

    @property
    def has_tls(self) -> bool:
        return self.api_tls_files() is not None

    @property
    def own_certificate(self) -> Path:
        """The file in which a node with `tls_ca_key` keeps its certificate and key."""
        return self.data_dir / OWN_CERTIFICATE_NAME

    def certificate_hosts(self) -> list[str]:
        """Return the host names and IP addresses that the node's own certificate covers. Raises ConfigError."""
        addresses = (self.advertised_http, self.advertised_raft, self.http)
        hosts = [split_address("http", address)[0] for address in addresses]
        hosts += [name.strip() for name in self.tls_names.split(",") if name.strip()]
        return [host for host in dict.fromkeys(hosts) if not is_wildcard(host)]

    def api_tls_files(self) -> tuple[Path, Path] | None:
        """Return the API's certificate and key, or None if it does not use TLS."""
        if self.tls_ca_key is not None:
            return self.own_certificate, self.own_certificate
        return None if self.tls_cert is None or self.tls_key is None else (self.tls_cert, self.tls_key)

    def raft_tls_files(self) -> RaftTlsFiles | None:
        """Return the Raft TLS files, or None if Raft TLS is off. Raises ConfigError if only some are set."""
        if self.tls_ca is not None and self.tls_ca_key is not None:
            return RaftTlsFiles(certificate=self.own_certificate, key=self.own_certificate, ca=self.tls_ca)
        cert, key, ca = self.raft_tls_cert, self.raft_tls_key, self.raft_tls_ca
        if cert is None and key is None and ca is None:
            return None
        if cert is None or key is None or ca is None:
            missing = "raft-tls-cert" if cert is None else "raft-tls-key" if key is None else "raft-tls-ca"
            raise ConfigError(f"{missing}: --raft-tls-cert, --raft-tls-key and --raft-tls-ca must be set together")
        return RaftTlsFiles(certificate=cert, key=key, ca=ca)

    @property
    def requires_tokens(self) -> bool:
        if self.sso_config is not None:
            return True
        return requires_tokens(self.auth, next((host for host in self._api_hosts() if not is_loopback(host)), "::1"))

    def egress_rules(self) -> EgressRules:
        """Return the rules, which let jobs call loopback only if this API and every member are on loopback."""
        # The peers count too: a node that listens on loopback still runs jobs submitted on other machines.
        addresses = {f"peers {node}": address for node, address in self.peers.items()} | {"raft": self.raft}
        hosts = [split_address(name, address)[0] for name, address in addresses.items()]
        return self._egress_rules(allow_loopback=all(map(is_loopback, hosts + self._api_hosts())))

    def _check_addresses(self) -> None:
        """Check the addresses that are given to other nodes and to clients."""
        for node, address in self.peers.items():
            check_advertised(f"peers {node}", address)
        if self.advertise_raft is not None:
            check_advertised("advertise-raft", self.advertise_raft)
        if self.node_id in self.peers:
            check_advertised("advertise-http", self.advertised_http)
        if self.public_url is not None:
            check_public_url(self.public_url, auth=self.auth, insecure=self.insecure)

    def _check_listeners(self) -> None:
        if self.sso_config is not None and self.auth == "none":
            raise ConfigError("sso-config: single sign-on requires authentication; remove --auth none")
        self.reverse_proxy()
        open_probes(self.open)
        self.egress_rules()
        apis = {"http": self.http, "advertise-http": self.advertise_http, "grpc-listen": self.grpc_listen}
        for name, address in apis.items():
            if address is not None:
                check_http(name, address, auth=self.auth, has_tls=self.has_tls, insecure=self.insecure)
        if self.grpc_listen is not None and not grpc_library.is_installed():
            raise ConfigError(f"grpc-listen: {grpc_library.INSTALL_HINT}")
        check_raft(self.raft, has_tls=self.raft_tls_files() is not None, insecure=self.insecure)

    def _check_tls(self) -> None:
        self._check_own_certificate()
        if (self.tls_cert is None) != (self.tls_key is None):
            missing, given = ("tls-cert", "tls-key") if self.tls_cert is None else ("tls-key", "tls-cert")
            raise ConfigError(f"{missing}: required when --{given} is set")
        if self.tls_ca is not None and not self.has_tls:
            raise ConfigError("tls-ca: requires --tls-cert and --tls-key, or --tls-ca-key")
        self.raft_tls_files()

    def _check_own_certificate(self) -> None:
        if self.tls_ca_key is None:
            if self.tls_names:
                raise ConfigError("tls-names: requires --tls-ca-key")
            return
        if self.tls_ca is None:
            raise ConfigError("tls-ca: required when --tls-ca-key is set")
        replaced = ("tls_cert", "tls_key", "raft_tls_cert", "raft_tls_key", "raft_tls_ca")
        if given := [name for name in replaced if getattr(self, name) is not None]:
            raise ConfigError(f"tls-ca-key: the node then issues its own certificate; remove {', '.join(given)}")
        for host in self.certificate_hosts():
            if CERTIFICATE_HOST.fullmatch(host) is None:
                raise ConfigError(f"tls-names: {host!r} is not an IP address or an ASCII host name")

    def _check_membership(self) -> None:
        """Check that this node is listed in `peers`."""
        if self.node_id not in self.peers:
            raise ConfigError(f"peers: must include this node ({self.node_id})")
        if self.peers[self.node_id] != self.advertised_raft:
            raise ConfigError(
                f"{'advertise-raft' if self.advertise_raft else 'raft'}: {self.advertised_raft} must match this node's "
                f"address in --peers, {self.peers[self.node_id]}; if the other nodes reach it there through NAT or a "
                "DNS name, set --advertise-raft to that address"
            )
