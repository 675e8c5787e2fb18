"""A node's part in joining: the files that it passes on to a new node, and its own request to become a member."""

import asyncio
import dataclasses
import logging
import secrets
from pathlib import Path

from msgspec import json

from horae.server.authority import CertificateAuthority
from horae.server.needed_keys import stop_requiring_keys
from horae.server.settings import ServeSettings
from httpapi.formats.problem import PeerResponseLost
from httpapi.framework.forwarding import Peers
from node.base.access_keys import CLUSTER_TOKEN_S, SECRET_BYTES, cluster_token
from node.base.clock import Clock
from node.base.keyring import KeyStore
from node.interface.access import CALLER, Caller
from node.interface.errors import Conflict
from node.interface.joining import NodeFiles
from node.service.cluster.service import Cluster
from raftlog.base.files import write_private
from raftlog.base.interface import Log
from statemachine.model.records import CLUSTER_KEY

REQUEST_NAME = "joining"
"""The file in a data directory that makes its node ask for membership. It is deleted once the node is a member, so a
node that is removed later does not add itself again."""
RETRY_S = 0.5

SHARED_SETTINGS = (
    *("tls_names", "tls_days", "public_url", "trusted_proxies", "callback_url", "open", "requests_per_s"),
    *("allow_egress", "deny_egress", "allow_link_local", "proxy", "no_proxy", "proxy_resolves_names"),
    *("keep_days", "archive_after_s", "archive_wait_s", "archive_store", "archive_store_endpoint"),
    *("backup_store", "backup_store_endpoint", "backup_interval_s", "backup_keep", "log_store", "log_store_endpoint"),
    *("smtp_url", "otel_endpoint", "timeout_scale", "raft_log_mib", "attempt_log_mib", "log_format"),
)
"""The settings that a new node takes from the member that admits it. The others name files, size a machine, or let
jobs run on it, and so are the operator's choice for each."""
_SET_BY_JOINING = (
    *("node_id", "data_dir", "http", "raft", "advertise_http", "advertise_raft", "peers", "auth"),
    *("cluster_secret_file", "tls_ca", "tls_ca_key", "first_token_digest", "bootstrap", "bootstrap_wait_s"),
)

logger = logging.getLogger(__name__)


def node_files(settings: ServeSettings, authority: CertificateAuthority) -> NodeFiles:
    """Return the CA and the settings for a new node. Raises Conflict."""
    assert settings.tls_ca is not None
    try:
        trusted = settings.tls_ca.read_bytes()
    except OSError as error:
        raise Conflict(f"Node {settings.node_id} cannot read its tls_ca: {error.strerror}.") from None
    changed = {
        field.name: value
        for field in dataclasses.fields(settings)
        if (value := getattr(settings, field.name)) not in (field.default, {})
    }
    return NodeFiles(
        ca=trusted.decode(errors="replace"),
        ca_key=authority.key_pem.decode(),
        settings={name: value for name, value in changed.items() if name in SHARED_SETTINGS},
        other_settings=[name for name in changed if name not in SHARED_SETTINGS + _SET_BY_JOINING],
    )


def request_membership(data_dir: Path) -> str:
    """Make the node of this data directory ask for membership when it has caught up. Raises OSError.

    Return the random secret in the request, which stays the same if the request is repeated.
    """
    request = data_dir / REQUEST_NAME
    if not request.exists():
        write_private(request, secrets.token_hex(SECRET_BYTES).encode())
    return request.read_text()


@dataclasses.dataclass(frozen=True, kw_only=True, slots=True)
class MembershipRequest:
    """The loop that sends the request of `request_membership` to the leader."""

    settings: ServeSettings
    log: Log
    cluster: Cluster
    peers: Peers
    keys: KeyStore
    clock: Clock

    async def run(self) -> None:
        request = self.settings.data_dir / REQUEST_NAME
        if not request.exists():
            return
        logged = ""
        while not self._is_member():
            refusal = "" if self.cluster.ready() else await self._ask_leader()
            if refusal and refusal != logged:
                logger.info("node %s is not a member yet: %s", self.settings.node_id, refusal)
                logged = refusal
            await asyncio.sleep(RETRY_S)
        stop_requiring_keys(self.settings.data_dir)
        request.unlink(missing_ok=True)

    def _is_member(self) -> bool:
        # Until a node has caught up, its members are only the configured peers.
        return self.cluster.ready() is None and self.settings.node_id in self.log.status.members

    async def _ask_leader(self) -> str:
        """Send the request once, and return the reason for a refusal."""
        leader = self.log.status.leader or ""
        address = self.cluster.node_addresses().get(leader)
        keyring = self.keys.keyring
        if address is None or keyring is None:
            return "the cluster has no leader"
        token = cluster_token(keyring.cluster_secret.primary, self.clock.wall_ms() // 1000 + CLUSTER_TOKEN_S)
        CALLER.set(Caller(caller_id=CLUSTER_KEY, name=CLUSTER_KEY, role="admin", credential=f"Bearer {token}"))
        body = json.encode({"node": self.settings.node_id, "raft": self.settings.advertised_raft})
        unreachable = f"The API of the leader, {leader} at {address}, does not respond."
        try:
            response = await self.peers.request(
                "POST", address, "/v1/cluster/members", body=body, unreachable=unreachable
            )
        except PeerResponseLost as error:
            return str(error)
        return "" if response.status == 200 else str(json.decode(response.text or "{}").get("detail"))
