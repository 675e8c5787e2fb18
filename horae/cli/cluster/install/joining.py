"""`horae cluster join`: a further node, or the replacement of a lost one."""

from collections.abc import Sequence

import click
from cryptography import x509

from horae.cli.cluster.install.address import NodeAddress
from horae.cli.cluster.install.directory import CA, CA_KEY, SECRET, NodeDirectory, file_errors
from horae.cli.cluster.install.join_token import Contact, JoinToken
from horae.cli.cluster.install.local_node import LocalNode, call_node, failure, post
from horae.cli.cluster.install.systemd import LOG_COMMAND, Service
from horae.cli.support.api import CommandFailed
from horae.server.joining import request_membership
from horae_sdk import AuthError, ClientError
from node.base.config import is_loopback, split_address
from node.interface.joining import JOIN_PATH, Admission, JoinRequest
from raftlog.base.addresses import Address

CATCH_UP_TIMEOUT_S = 600.0


def join(
    directory: NodeDirectory,
    servers: Sequence[Address],
    token: JoinToken,
    *,
    spec: str | None,
    listen: str | None,
    service: Service | None,
) -> None:
    """Obtain the node's files from the cluster. All that can be checked is checked before the token is spent."""
    _check_directory(directory, token)
    contact = token.contact(servers)
    address = _address(directory, contact, spec, listen)
    address.check_free()
    directory.check_writable()
    with file_errors():
        machine = request_membership(directory.data_dir)
    admission = _request_admission(contact, token, JoinRequest(machine=machine, node=address.node, raft=address.raft))
    _write_files(directory, address, admission)
    _describe(admission, directory)
    if service is None:
        click.echo(f"Start the node, which then becomes a member: horae serve --config {directory.config}", err=True)
        return
    service.start()
    if reason := LocalNode(directory.config).wait_until_member(CATCH_UP_TIMEOUT_S):
        raise CommandFailed(f"The node keeps trying, but is not a member yet: {reason}. See `{LOG_COMMAND}`.")
    click.echo(f"Node {admission.node} is a member of cluster {admission.cluster_id}.", err=True)


def _check_directory(directory: NodeDirectory, token: JoinToken) -> None:
    if directory.has_data():
        raise CommandFailed(
            f"{directory.data_dir} is not empty, and nothing was changed. To join again, stop the node and move that "
            "directory away."
        )
    has_keys = directory.read(SECRET) is not None or directory.read(CA_KEY) is not None
    if has_keys and not _has_ca_of(directory, token):
        raise CommandFailed(
            f"{directory.path} has the keys of another cluster, and nothing was changed. Move it away; that cluster's "
            "backups need it."
        )


def _has_ca_of(directory: NodeDirectory, token: JoinToken) -> bool:
    try:
        return token.find_ca(x509.load_pem_x509_certificates(directory.read(CA) or b"")) is not None
    except ValueError:
        return False


def _address(directory: NodeDirectory, contact: Contact, spec: str | None, listen: str | None) -> NodeAddress:
    """Return the given address, or the one that this node had before, or the one that reaches the cluster."""
    former = _former_address(directory)
    if spec is None and former is not None:
        return former
    address = NodeAddress.parse(spec or f"[{contact.local_host}]", listen)
    if is_loopback(address.host) and not is_loopback(contact.server.host):
        raise click.UsageError(f"The other machines cannot reach {address.host}. Give this one's address in --node.")
    return address


def _former_address(directory: NodeDirectory) -> NodeAddress | None:
    http, raft = directory.setting("http"), directory.setting("raft")
    if http is None or raft is None:
        return None
    host, raft_port = split_address("raft", directory.setting("advertise_raft") or raft)
    listen_host, http_port = split_address("http", http)
    node = directory.setting("node_id")
    return NodeAddress(node=node, host=host, listen_host=listen_host, http_port=http_port, raft_port=raft_port)


def _request_admission(contact: Contact, token: JoinToken, request: JoinRequest) -> Admission:
    try:
        return call_node(contact.server, token.api_token, contact.tls, post(JOIN_PATH, request, Admission))
    except AuthError as error:
        raise CommandFailed(f"{failure(error).message} Run `horae cluster invite` on a member for another.") from None
    except ClientError as error:
        raise failure(error) from None


def _write_files(directory: NodeDirectory, address: NodeAddress, admission: Admission) -> None:
    directory.write(CA, admission.files.ca.encode())
    directory.write(CA_KEY, admission.files.ca_key.encode())
    directory.write(SECRET, admission.keyring.encode())
    directory.configure(admission.node, address, admission.peers, admission.files.settings)
    directory.save()


def _describe(admission: Admission, directory: NodeDirectory) -> None:
    lines = [f"Wrote {directory.path} for node {admission.node}."]
    if copied := admission.files.settings:
        lines.append(f"Settings from the cluster: {', '.join(copied)}.")
    if others := admission.files.other_settings:
        lines.append(f"Not copied, because each machine has its own: {', '.join(others)}.")
    lines += [f"Member {node} is down. If it is lost, run `horae cluster remove {node}`." for node in admission.down]
    click.echo("\n".join(lines), err=True)
