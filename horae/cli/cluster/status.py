"""`horae cluster status` and `alarm`."""

from collections.abc import Sequence
from contextlib import suppress

import click

from horae.cli.cluster.nodes import describe_workers
from horae.cli.cluster.offline import mib
from horae.cli.support.api import ClusterUnavailable, call, client_options
from horae.cli.support.findings import NO_QUORUM, describe_findings
from horae.cli.support.output import Json, fields, format_time, show, table
from horae.cli.support.watch import show_or_watch, watch_option
from node.base.wording import plural
from statemachine.model.cluster_version import format_range
lazy from horae_sdk import AsyncClient, NoQuorum


@click.command()
@click.option(
    "--local",
    is_flag=True,
    help="Do not confirm the status with a majority. It may be out of date, but there is no wait for a quorum.",
)
@watch_option
@client_options
def status(server: str, output: str | None, local: bool, watch: bool) -> None:
    """Show the cluster's nodes, leader, Raft term and last applied log index.

    Without a quorum, the command shows what the contacted node knows and exits with 3.

    \b
    Examples:
      horae cluster status
      horae cluster status --local -o json
      horae cluster status --watch
    """
    view = show_or_watch(server, lambda client: _read_with_findings(client, local=local), output, _cluster, watch=watch)
    if view is not None and not view["quorum"]:
        raise ClusterUnavailable(NO_QUORUM)


async def _read_status(client: AsyncClient, *, local: bool = False) -> Json:
    """Return the cluster's status, or what the contacted node knows if there is no quorum."""
    if not local:
        with suppress(NoQuorum):
            return await client.cluster(consistency="linearizable")
    return await client.cluster(consistency="local")


async def _read_with_findings(client: AsyncClient, *, local: bool) -> Json:
    status, verdict = await _read_status(client, local=local), await client.findings()
    return {**status, "severity": verdict["severity"], "findings": verdict["findings"]}


_YES_NO = {True: "yes", False: "no", None: "unknown"}
_NOT_LISTED = ("nodes", "keys", "alarms", "unreachable", "pause", "clock_jump", "cluster_version_held_by", "findings")


def _disk(node: Json) -> str:
    return ", ".join(["low"] * node["disk_low"] + ["slow"] * bool(node["slow_commit_s"])) or "ok"


def _supported_versions(node: Json) -> str | None:
    lowest, highest = node["cluster_version_min"], node["cluster_version_max"]
    return None if highest is None else format_range(lowest, highest)


def _database(size: Json) -> str:
    return f"{mib(size['live_bytes'])} of data in a file of {mib(size['file_bytes'])} (limit {mib(size['max_bytes'])})"


def _archive(archive: Json) -> str:
    return f"{plural(archive['runs'], 'run')} in {plural(archive['files'], 'file')} ({mib(archive['size_bytes'])})"


def _backups(backups: Json) -> str:
    text = "none yet" if backups["interval_s"] else "not scheduled on this node"
    if backups["last_success_at"]:
        text = (
            f"last at {format_time(backups['last_success_at'])} by {backups['last_node']}: {backups['last_location']}"
        )
    if backups["last_error"]:
        return f"{text}; FAILED at {format_time(backups['last_error_at'])}: {backups['last_error']}"
    return text


def _cluster(view: Json) -> str:
    view = dict(view)
    if installed := view.pop("tzdata_after_restart", None):
        view["tzdata"] += f" ({installed} after a restart)"
    view["workers"] = describe_workers(view["workers"])
    if view["database"] is not None:
        view |= {"database": _database(view["database"]), "backups": _backups(view["backups"])}
    if view["archive"]:
        view["archive"] = _archive(view["archive"])
    head = fields([(name, value) for name, value in view.items() if name not in _NOT_LISTED])
    columns = (
        *(
            "NODE",
            "ROLE",
            "LIVE",
            "REACHABLE",
            "HTTP",
            "RAFT",
            "BUCKETS",
            "RUNNING",
            "SLOTS",
            "APPLIED",
            "SKEW S",
            "DISK",
        ),
        *("VERSION", "SUPPORTS"),
    )
    rows = [
        (
            *(item["node"], item["role"] + (" (draining)" if item["draining"] else "")),
            *(_YES_NO[item["live"]], _YES_NO[item["reachable"]]),
            *(item["http"], item["raft"], item["buckets"]),
            *(item["running"], item["slots"], item["applied_index"], item["skew_s"]),
            *(_disk(item), item["version"], _supported_versions(item)),
        )
        for item in view["nodes"]
    ]
    return "\n\n".join((head, table(columns, rows), describe_findings(view["findings"])))


@click.group()
def alarm() -> None:
    """List and clear corruption alarms.

    A node whose database is damaged raises an alarm and rebuilds the database from its peers. The alarm stays until
    you clear it.

    \b
    Examples:
      horae cluster alarm list
      horae cluster alarm clear n2
    """


@alarm.command("list")
@client_options
def list_alarms(server: str, output: str | None) -> None:
    """List the corruption alarms.

    Without a quorum, the command lists the alarms that the contacted node knows.

    \b
    Example:
      horae cluster alarm list
    """
    alarms = call(server, _read_status)["alarms"]
    show({"alarms": alarms}, output, lambda _: describe_alarms(alarms) or "no alarms")


@alarm.command()
@click.argument("node")
@client_options
def clear(server: str, output: str | None, node: str) -> None:
    """Clear the corruption alarm of NODE.

    Check the node's disk and memory first. The alarm of a node that is still rebuilding cannot be cleared.

    \b
    Example:
      horae cluster alarm clear n2
    """
    call(server, lambda client: client.clear_alarm(node))
    show({"cleared": node}, output, lambda _: f"cleared the alarm of {node}")


def describe_alarms(alarms: Sequence[Json]) -> str:
    """Return a table of alarms, or "" if there are none."""
    rows = [
        (item["node"], item["raised_at"], "rebuilt" if item["rebuilt"] else "rebuilding", item["reason"])
        for item in alarms
    ]
    return table(("CORRUPTION ALARM", "RAISED", "STATE", "REASON"), rows) if rows else ""
