"""`--without-secrets`, for a restore whose cluster secret file is lost."""

from collections.abc import Collection, Iterator
from pathlib import Path

import click

from horae.cli.cluster.offline import store_errors
from horae.cli.support.output import sanitize
lazy from node.service.backups.lost_keys import Lost, forget_secrets

without_secrets_option = click.option(
    "--without-secrets",
    is_flag=True,
    help="If the cluster secret file is lost: give up the secrets and credentials that need it, and list them.",
)


def give_up_secrets(data_dir: Path, kept_keys: Collection[str] = ()) -> Lost:
    """Like `forget_secrets`. Raises CommandFailed."""
    with store_errors(f"Cannot remove the secrets from {data_dir}"):
        return forget_secrets(data_dir, kept_keys=kept_keys)


def describe_lost(lost: Lost) -> str:
    return "\n".join(map(sanitize, _lines(lost))) or "No secret or credential was given up."


def _lines(lost: Lost) -> Iterator[str]:
    if lost.secrets:
        yield "Set these secrets again before you resume the cluster:"
    for secret in lost.secrets:
        yield f"  horae secret set {secret.name} --team {secret.team}"
    if lost.credentials:
        yield "Save these credentials again before you resume the cluster, for example with `horae job apply`:"
    for one in lost.credentials:
        owner = f"team {one.team}" if one.job is None else f"job {one.team}/{one.job}"
        yield f"  {owner}: {', '.join(one.fields)}"
