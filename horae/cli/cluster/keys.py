"""The `horae cluster keys` commands."""

from pathlib import Path

import click

from horae.cli.support.api import client_options
from horae.cli.support.connection import server_option
from horae.cli.support.options import DURATION, FILE, setting
from horae.cli.support.output import Json, sanitize, show, table
lazy from horae.cli.cluster.rotation import KINDS, Rotation, status_with_keys


@click.group()
def keys() -> None:
    """Inspect and rotate the cluster secret and the encryption key.

    \b
    Example:
      horae cluster keys status
    """


@keys.command()
@client_options
def status(server: str, output: str | None) -> None:
    """Show the fingerprints of each node's keys, and the keys that stored secrets need.

    The first key in each list is the primary one. A second key means that a rotation is in progress.

    \b
    Example:
      horae cluster keys status
    """
    view = status_with_keys(server)
    nodes = [{name: node[name] for name in ("node", "live", "keys")} for node in view["nodes"]]
    show({**view["keys"], "nodes": nodes}, output, _as_text)


@keys.command()
@setting(
    "--cluster-secret-file",
    required=True,
    type=FILE,
    help="A current copy of the cluster secret file. It is edited in place.",
)
@click.option(
    "--copy-with",
    metavar="COMMAND",
    help="Shell command that copies the file to every node. It runs after each edit. [default: you copy the file]",
)
@click.option("--only", type=click.Choice(["cluster-secret", "encryption-key"]), help="Rotate only this key.")
@click.option(
    "--nodes",
    default="",
    metavar="NODE,…",
    help="Wait only for these nodes. Use it to leave out a node that is down or no longer trusted. "
    "[default: all members and live nodes]",
)
@click.option(
    "--timeout",
    "timeout_s",
    type=DURATION,
    default=600,
    show_default=True,
    metavar="SECONDS",
    help="Time limit for each step.",
)
@server_option
def rotate(
    server: str, cluster_secret_file: Path, copy_with: str | None, only: str | None, nodes: str, timeout_s: float
) -> None:
    """Replace the cluster secret and the encryption key while the cluster runs.

    The file is edited three times: to add the new keys, to switch to them, and to remove the old ones. After each edit,
    it must be copied to every node, and the command waits until they all use it. Stored secrets are re-encrypted before
    the old encryption key is removed. If the command is interrupted, run it again to continue.

    \b
    Example:
      horae cluster keys rotate --cluster-secret-file secret --copy-with ./copy-secret.sh
    """
    names = [name.strip() for name in nodes.split(",") if name.strip()]
    rotation = Rotation(server=server, file=cluster_secret_file, copy_with=copy_with, nodes=names, timeout_s=timeout_s)
    rotation.run(KINDS if only is None else [only.replace("-", "_")])


def _as_text(result: Json) -> str:
    rows = []
    for node in result["nodes"]:
        keys = node["keys"] or {"version": None, "cluster_secrets": [], "encryption_keys": [], "file_invalid": False}
        rows.append(
            (
                *(node["node"], "yes" if node["live"] else "no", keys["version"]),
                *(" ".join(keys["cluster_secrets"]), " ".join(keys["encryption_keys"])),
                "invalid" if keys["file_invalid"] else "ok",
            )
        )
    lines = [table(("NODE", "LIVE", "VERSION", "CLUSTER SECRETS", "ENCRYPTION KEYS", "FILE"), rows), ""]
    lines += [sanitize(f"Stored secrets under key {key}: {count}") for key, count in result["secrets_by_key"].items()]
    if result["secrets_without_key"]:
        lines.append(f"Stored secrets whose key is not in the cluster secret file: {result['secrets_without_key']}")
    return "\n".join(lines).rstrip()
