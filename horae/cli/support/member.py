"""The member on this machine, which the CLI connects to if nothing selects another cluster."""

import os
from dataclasses import dataclass
from pathlib import Path

import click

from node.base.text import MissingFile, UnreadableText, read_toml
lazy from node.base.access_keys import CLUSTER_TOKEN_S, cluster_token
lazy from node.base.clock import SystemClock
lazy from node.base.keyring import Keyring, KeyringError, read_keyring

SYSTEM_CONFIG = Path("/etc/horae/horae.toml")


@dataclass(frozen=True, kw_only=True)
class Member:
    """Connection settings from a member's configuration. It stands in for a context, and stores no token."""

    config: Path
    servers: tuple[str, ...]
    ca_file: str
    secret_file: Path

    def token(self) -> str:
        """Return a new bootstrap token. Raises UsageError."""
        return bootstrap_token(self.secret_file)


def installed_config() -> Path | None:
    """Return the configuration file of this machine's node if it has one, even if this user cannot read it."""
    try:
        SYSTEM_CONFIG.stat()
    except PermissionError:
        return SYSTEM_CONFIG  # Only a node's directory is kept private.
    except OSError:
        return None
    return SYSTEM_CONFIG


def own_member() -> Member | None:
    """Return the member that `horae cluster init` or `join` installed here, if this user can read its secret.

    Other nodes may lack TLS, so nothing would show that the process on their port is the node.
    """
    try:
        settings = _text_settings()
    except click.UsageError:
        return None
    if not {"http", "tls_ca", "tls_ca_key", "cluster_secret_file"} <= settings.keys():
        return None
    secret_file = SYSTEM_CONFIG.parent / settings["cluster_secret_file"]
    if not os.access(secret_file, os.R_OK):
        return None
    return Member(
        config=SYSTEM_CONFIG,
        servers=(f"https://{settings.get('advertise_http', settings['http'])}",),
        ca_file=str(SYSTEM_CONFIG.parent / settings["tls_ca"]),
        secret_file=secret_file,
    )


def own_secret_file() -> Path | None:
    """Return the cluster secret file of this machine's node, or None if it has none. Raises UsageError."""
    name = _text_settings().get("cluster_secret_file")
    return None if name is None else SYSTEM_CONFIG.parent / name


def _text_settings() -> dict[str, str]:
    """Read the file without the options of `horae serve`, which take too long to import for every command."""
    try:
        values = read_toml(SYSTEM_CONFIG)
    except MissingFile:
        return {}
    except UnreadableText as error:
        raise click.UsageError(f"{SYSTEM_CONFIG}: {error}") from None
    return {name.replace("-", "_"): value for name, value in values.items() if isinstance(value, str)}


def bootstrap_token(secret_file: Path) -> str:
    """Return an admin token that is valid for five minutes. Raises UsageError."""
    secret = read_secret_file(secret_file).cluster_secret.primary
    return cluster_token(secret, SystemClock().wall_ms() // 1000 + CLUSTER_TOKEN_S)


def read_secret_file(path: Path) -> Keyring:
    """Read a cluster secret file. Raises UsageError."""
    try:
        return read_keyring(path)
    except KeyringError as error:
        raise click.UsageError(str(error)) from None
