"""`horae cluster recover` and `defrag`, which work on a stopped node's data directory."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

import click

from horae.cli.support.api import CommandFailed
from horae.cli.support.output import Json, fields, output_option, show
from node.base.wording import plural
lazy from node.service.backups import offline
lazy from node.service.backups.offline import defragment
lazy from raftlog.offline import StoreUnusable

data_dir_option = click.option(
    "--data-dir", required=True, type=click.Path(path_type=Path), help="Data directory of a stopped node."
)


@click.command()
@data_dir_option
@click.option("--dry-run", is_flag=True, help="Verify the directory and show how far its log goes. Changes nothing.")
@click.option("--no-pause", is_flag=True, help="Run jobs as soon as the node starts, without `horae cluster resume`.")
@click.option(
    "--ignore-alarm",
    is_flag=True,
    help="Use a directory that its node found to be outdated or different from its peers, if its checksums are valid.",
)
@output_option
def recover(data_dir: Path, dry_run: bool, no_pause: bool, ignore_alarm: bool, output: str | None) -> None:
    """Recover a cluster that has permanently lost a majority of its members.

    The stopped node that owns the directory becomes the only member of a new cluster, with everything in its log. Run
    this on one node only: the survivor with the highest last term and then the highest last index. The other nodes can
    rejoin only with empty data directories.

    \b
    Examples:
      horae cluster recover --data-dir /var/lib/horae/data --dry-run
      horae cluster recover --data-dir /var/lib/horae/data
    """
    with store_errors(f"Cannot recover from {data_dir}"):
        if dry_run:
            survivor, new_id = offline.inspect(data_dir, ignore_alarm=ignore_alarm), None
        else:
            survivor, new_id = offline.recover(data_dir, pause=not no_pause, ignore_alarm=ignore_alarm)
        missing = offline.count_missing_history(data_dir, ignore_alarm=ignore_alarm)
    if missing:
        click.echo(
            f"Warning: this node lacks {plural(missing, 'history file')}. Keep the history folders of the other nodes; "
            "see docs/runbooks/archive.md.",
            err=True,
        )
    summary = asdict(survivor.position) | {"jobs": survivor.jobs, "last_write_at": survivor.last_write_at}
    show(summary | {"new_cluster_id": new_id}, output, lambda result: _recovery(result, paused=not no_pause))


def _recovery(result: Json, *, paused: bool) -> str:
    node, unapplied = result["node"], result["last_index"] - result["applied_index"]
    shown = {**result, "members": ", ".join(result["members"])}
    lines = [fields([(name, value) for name, value in shown.items() if value is not None]), ""]
    if not result["caught_up"]:
        lines.append("Warning: this node had not caught up with its cluster, so it may lack most of the data.")
    if result["new_cluster_id"] is None:
        lines.append(
            "The data is intact, and nothing was changed. Recover the survivor with the highest last term; among "
            "equals, the one with the highest last index."
        )
        return "\n".join(lines)
    start = "with its usual settings" if node in result["members"] else f"with {node} in --peers"
    steps = [
        "Make sure that no other node of the old cluster is running.",
        f"Start {node} {start}.",
        "Run `horae context accept-cluster`, and restart the cluster workers and applications.",
        "Move the data directory of each other node away, and add it again (docs/runbooks/recover.md).",
        *(["Run `horae cluster resume --dry-run`, then `horae cluster resume`. Until then, no job runs."] * paused),
    ]
    entries = plural(unapplied, "remaining log entry", "remaining log entries")
    lines.append(f"Applied {entries}. {node} is now the only member of a new cluster. Next:")
    return "\n".join([*lines, *(f"  {number}. {step}" for number, step in enumerate(steps, 1))])


@click.command()
@data_dir_option
@output_option
def defrag(data_dir: Path, output: str | None) -> None:
    """Return a stopped node's unused database space to the file system.

    The command needs free space for a copy of the live data, and is safe to interrupt. Stop one node at a time, so that
    the cluster keeps its quorum.

    \b
    Example:
      horae cluster defrag --data-dir /var/lib/horae/data
    """
    with store_errors(f"Cannot defragment {data_dir}"):
        before, after = defragment(data_dir)
    summary = {"data_dir": str(data_dir), "bytes_before": before, "bytes_after": after}
    show(summary, output, lambda _: f"{data_dir}: the database went from {mib(before)} to {mib(after)}")


def mib(size_bytes: int) -> str:
    return f"{size_bytes / 2**20:,.1f} MiB"


@contextmanager
def store_errors(action: str) -> Iterator[None]:
    """Turn an unusable data directory into a failed command whose message starts with `action`."""
    try:
        yield
    except StoreUnusable as error:
        raise CommandFailed(f"{action}: {error}") from None
