"""`horae cluster init`: the first node of a new or restored cluster."""

import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import click

from horae.cli.cluster.backup import check_keys
from horae.cli.cluster.install.address import NodeAddress
from horae.cli.cluster.install.directory import (
    CA,
    CA_KEY,
    CONFIG,
    SECRET,
    TOKEN,
    NodeDirectory,
    file_errors,
    read_file,
)
from horae.cli.cluster.install.local_node import LocalNode
from horae.cli.cluster.install.systemd import LOG_COMMAND, Service
from horae.cli.cluster.lost_secrets import describe_lost, give_up_secrets
from horae.cli.support.api import CommandFailed
from horae.cli.support.contexts import Context, contexts_path, read_contexts, write_cluster_id, write_contexts
from horae.cli.support.member import read_secret_file
from horae.server.authority import CertificateAuthority
from horae.server.needed_keys import require_keys
from node.base.keyring import Keyring
from node.interface.joining import LIFETIME_S_DEFAULT, Invitation, InviteRequest
from node.launcher.process import HORAE, death_signal
from node.service.backups.format import needed_keys
from statemachine.reader import StateMissing

FIRST_NODE = "n1"
START_TIMEOUT_S = 120.0
LOG_LINES_SHOWN = 5


def found(
    directory: NodeDirectory,
    address: NodeAddress,
    *,
    context: str,
    members: int,
    service: Service | None,
) -> None:
    """Create a cluster of one node, its admin token and a CLI context, and print the command for the other members.

    The node runs once with --bootstrap, as a child of this command. No file ever allows it to do that again.
    """
    _check_new(directory, context)
    address.check_free()
    directory.check_writable()
    _configure(directory, address)
    with _undone_on_failure(directory), _draft_config(directory) as config:
        _write_keys(directory)
        node = LocalNode(config)
        with _bootstrapped(config, node):
            cluster_id = node.call(lambda client: client.cluster())["cluster_id"]
            token = node.call(lambda client: client.create_token("admin", role="admin"))["token"]
            invitation = _invite(node, members)
        directory.write(TOKEN, f"{token}\n".encode())
        _save_context(context, directory, node, cluster_id)
    directory.save()
    click.echo(f"Founded cluster {cluster_id}. Keep a copy of {directory.path} with your backups.", err=True)
    _suggest_context(context)
    if invitation is not None:
        node.show(invitation, systemd=service is not None)
    _start(directory, node, service)


def found_restored(
    directory: NodeDirectory,
    address: NodeAddress,
    *,
    saved: Path,
    without_secrets: bool,
    context: str,
    members: int,
    service: Service | None,
) -> None:
    """Make a restored data directory the first node of a cluster, with the keys and settings in `saved`."""
    if not directory.has_data():
        raise CommandFailed(f"Run `horae cluster restore BACKUP --data-dir {directory.data_dir}` first.")
    keyring = _restored_keyring(directory, saved, may_be_lost=without_secrets)
    needed = _needed_keys(directory)
    if not without_secrets:
        check_keys(saved / SECRET, needed)
    address.check_free()
    directory.check_writable()
    if without_secrets:
        click.echo(describe_lost(give_up_secrets(directory.data_dir, keyring.encryption_key.fingerprints)), err=True)
        with file_errors():
            require_keys(directory.data_dir, _needed_keys(directory))
    _copy_files(saved, directory)
    directory.write(SECRET, keyring.encode())
    if directory.read(CA_KEY) is None:
        _write_authority(directory)
        _warn(f"{saved} has no {CA_KEY}, so clients and cluster workers need the new {directory.path / CA}")
    if read_file(saved / CONFIG) is None:
        _warn(f"{saved} has no {CONFIG}, so no settings were copied; add any that `horae cluster restore` listed")
    _configure(directory, address)
    node = LocalNode(directory.save())
    if directory.read(TOKEN) is None:
        _warn(
            f"{saved} has no {TOKEN}, so no CLI context was created; run `horae context set` with an old admin token, "
            "or with one from `horae token bootstrap`"
        )
    else:
        _save_context(context, directory, node, cluster_id="")
        _suggest_context(context)
    _start(directory, node, service)
    if service is None:
        click.echo("Then run `horae cluster invite` here for the other members.", err=True)
    elif invitation := _invite(node, members):
        node.show(invitation, systemd=True)


def _restored_keyring(directory: NodeDirectory, saved: Path, *, may_be_lost: bool) -> Keyring:
    """Return the saved keys or, if they are lost, those of `directory` or new ones. Raises CommandFailed."""
    own = None if directory.read(SECRET) is None else read_secret_file(directory.path / SECRET)
    if read_file(saved / SECRET) is None:
        if not may_be_lost:
            raise CommandFailed(f"{saved} has no file named {SECRET}. If that is lost, pass --without-secrets.")
        return own or Keyring.generate(secrets.token_bytes)
    keyring = read_secret_file(saved / SECRET)
    if own not in (None, keyring):
        raise CommandFailed(f"{directory.path} has other keys, and nothing was changed. Move it away first.")
    return keyring


def _needed_keys(directory: NodeDirectory) -> list[str]:
    try:
        return needed_keys(directory.data_dir)
    except StateMissing:
        raise CommandFailed(f"{directory.data_dir} is not a restored backup. Move it away, and restore one.") from None


def _check_new(directory: NodeDirectory, context: str) -> None:
    if directory.setting("node_id") is not None:
        raise CommandFailed(
            f"{directory.config} already belongs to a node, and nothing was changed. To add a member, run `horae "
            f"cluster invite`. To found another cluster, move {directory.path} away or use another --dir."
        )
    if directory.has_data():
        raise CommandFailed(
            f"{directory.data_dir} is not empty, and nothing was changed. Move it away, for example after an "
            "interrupted init. If it is a restored backup, pass --from or, if that is lost, --without-secrets."
        )
    if context in read_contexts(contexts_path()).known:
        remedy = f"Choose another --name, or run `horae context remove {context}`."
        raise click.UsageError(f"Context {context} exists. {remedy}")


@contextmanager
def _undone_on_failure(directory: NodeDirectory) -> Iterator[None]:
    """Leave the machine as it was after an error or Ctrl-C, so that the command can be repeated."""
    data_before = set(directory.data_dir.iterdir())
    try:
        yield
    except BaseException:
        for path in directory.written:
            path.unlink(missing_ok=True)
        for path in set(directory.data_dir.iterdir()) - data_before:
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        raise


@contextmanager
def _draft_config(directory: NodeDirectory) -> Iterator[Path]:
    """Yield a temporary file with the settings. If the command is killed, horae.toml then names no missing cluster."""
    draft = directory.save(f".{CONFIG}.draft")
    try:
        yield draft
    finally:
        draft.unlink()
        directory.written.remove(draft)


def _write_keys(directory: NodeDirectory) -> None:
    """Generate the cluster secret and the CA, unless the operator has put their own into the directory."""
    if directory.read(SECRET) is None:
        directory.write(SECRET, Keyring.generate(secrets.token_bytes).encode())
    if directory.read(CA) is None and directory.read(CA_KEY) is None:
        _write_authority(directory)


def _write_authority(directory: NodeDirectory) -> None:
    authority = CertificateAuthority.create(f"Horae CA {secrets.token_hex(4)}")
    directory.write(CA_KEY, authority.key_pem)
    directory.write(CA, authority.certificate_pem)


def _copy_files(saved: Path, directory: NodeDirectory) -> None:
    """Copy all files, because the settings may name any of them."""
    with file_errors():
        for path in filter(Path.is_file, saved.iterdir()):
            directory.write(path.name, path.read_bytes())


def _configure(directory: NodeDirectory, address: NodeAddress) -> None:
    node = address.node or directory.setting("node_id") or FIRST_NODE
    directory.configure(node, address, {node: address.raft}, defaults={})


@contextmanager
def _bootstrapped(config: Path, node: LocalNode) -> Iterator[None]:
    """Run the node with --bootstrap during the block. Raises CommandFailed if it does not become ready."""
    command = [*HORAE, "serve", "--config", str(config), "--bootstrap", "--bootstrap-wait-s", "0"]
    with (
        tempfile.TemporaryFile("w+", errors="replace") as log,
        subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0, preexec_fn=death_signal()
        ) as process,
    ):
        try:
            reason = node.wait_until_member(START_TIMEOUT_S, has_exited=lambda: process.poll() is not None)
            if reason is not None:
                log.seek(0)
                last_lines = "".join(log.readlines()[-LOG_LINES_SHOWN:])
                raise CommandFailed(f"The node is not ready, and nothing was changed: {reason}\n{last_lines}")
            yield
        finally:
            process.terminate()


def _save_context(name: str, directory: NodeDirectory, node: LocalNode, cluster_id: str) -> None:
    contexts = read_contexts(contexts_path())
    context = Context(
        name=name,
        servers=(f"https://{node.settings.advertised_http}",),
        token_file=str(directory.path / TOKEN),
        ca_file=str(directory.path / CA),
    )
    current = contexts.current or name
    write_contexts(contexts_path(), replace(contexts, current=current, known={**contexts.known, name: context}))
    write_cluster_id(name, cluster_id)


def _suggest_context(name: str) -> None:
    if read_contexts(contexts_path()).current != name:
        click.echo(f"To sign in to it, run `horae context use {name}`.", err=True)


def _invite(node: LocalNode, members: int) -> Invitation | None:
    return None if members == 1 else node.invite(InviteRequest(nodes=members - 1, lifetime_s=LIFETIME_S_DEFAULT))


def _start(directory: NodeDirectory, node: LocalNode, service: Service | None) -> None:
    if service is None:
        click.echo(f"Now start this node: horae serve --config {directory.config}", err=True)
        return
    service.start()
    if reason := node.wait_until_member(START_TIMEOUT_S):
        raise CommandFailed(f"The node is installed but not ready: {reason}. See `{LOG_COMMAND}`.")
    click.echo(f"Node {node.settings.node_id} is running.", err=True)


def _warn(text: str) -> None:
    click.echo(f"Warning: {text}.", err=True)
