"""`horae cluster status` and `alarm`."""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from horae.cli.cluster.clock import describe_jump
from horae.cli.cluster.nodes import describe_held_runs, describe_workers
from horae.cli.cluster.offline import mib
from horae.cli.cluster.pause import describe_pause
from horae.cli.support.api import ClusterUnavailable, call, client_options
from horae.cli.support.output import Json, fields, format_time, sanitize, show, table
from horae.cli.support.watch import show_or_watch, watch_option
from node.base.version_hold import HOLD_REMEDY, describe_hold
from node.base.wording import plural
from statemachine.model.cluster_version import format_range

if TYPE_CHECKING:
    from horae_sdk import AsyncClient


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
    view = show_or_watch(server, lambda client: _read_status(client, local=local), output, _cluster, watch=watch)
    if view is not None and not view["quorum"]:
        raise ClusterUnavailable(f"{describe_lost_quorum(view)}.\nRun `horae doctor` to find the cause.")


async def _read_status(client: AsyncClient, *, local: bool = False) -> Json:
    """Return the cluster's status, or what the contacted node knows if there is no quorum."""
    from horae_sdk import NoQuorum

    if not local:
        with suppress(NoQuorum):
            return await client.cluster(consistency="linearizable")
    return await client.cluster(consistency="local")


def describe_lost_quorum(view: Json) -> str:
    """Describe in one line which members a node without a quorum reaches, and how old its data is."""
    members = [item for item in view["nodes"] if item["role"] in ("leader", "follower")]
    reached = [item["node"] for item in members if item["reachable"]]
    age = "it has no data" if view["stale_s"] is None else f"its data is up to {math.ceil(view['stale_s'])} s old"
    counts = f"{len(reached)} of {plural(len(members), 'member')} ({', '.join(reached) or 'none'})"
    disks = [slow for item in members if (slow := describe_slow_disk(item))]
    return ". ".join([sanitize(f"No quorum: node {view['node']} reaches {counts}, and {age}"), *disks])


def describe_unreachable(item: Json) -> str:
    """Describe an item of the cluster's `unreachable` list."""
    more = f" and {item['targets'] - 1} more" if item["targets"] > 1 else ""
    return sanitize(
        f"{item['node']} cannot reach {item['target']}{more} of team {item['team']}, but {item['reached_by']} can "
        f"(last tried {format_time(item['last_at'])}: {item['error']})"
    )


STUCK_COMMIT_S = 8.0
SLOW_DISK_REMEDY = "Move the data directory to a faster disk, or move other write-heavy workloads off it."
_YES_NO = {True: "yes", False: "no", None: "unknown"}


def describe_slow_disk(node: Json) -> str:
    """Describe a node's slow or stuck disk in one line, or return "" if it is not slow."""
    if not (seconds := node.get("slow_commit_s")):
        return ""
    if seconds >= STUCK_COMMIT_S:
        return sanitize(f"The disk of {node['node']} is stalling: a commit has waited {seconds:.0f} s for its syncs")
    return sanitize(f"The disk of {node['node']} is slow: the two syncs of a commit take {seconds:.2f} s")


def describe_timeout_scales(view: Json) -> str:
    """Describe the members' timeout scales in one line if they differ, otherwise return ""."""
    members = [item for item in view["nodes"] if item["role"] in ("leader", "follower") and item["live"] is not False]
    scales = {item["node"]: item.get("timeout_scale", 1) for item in members}
    listed = ", ".join(f"{scale} on {node}" for node, scale in scales.items())
    return sanitize(f"The members have different timeout scales: {listed}") if len(set(scales.values())) > 1 else ""


def _disk(node: Json) -> str:
    return ", ".join(["low"] * node["disk_low"] + ["slow"] * bool(node.get("slow_commit_s"))) or "ok"


def _supported_versions(node: Json) -> str | None:
    lowest, highest = node["cluster_version_min"], node["cluster_version_max"]
    return None if highest is None else format_range(lowest, highest)


def _database(size: Json) -> str:
    return f"{mib(size['live_bytes'])} of data in a file of {mib(size['file_bytes'])} (limit {mib(size['max_bytes'])})"


def _archive(archive: Json) -> str:
    text = f"{plural(archive['runs'], 'run')} in {plural(archive['files'], 'file')} ({mib(archive['size_bytes'])})"
    missing = f"; {plural(archive['files_missing'], 'file')} MISSING on this node" if archive["files_missing"] else ""
    return text + missing + (f"; {archive['last_error']}" if archive["last_error"] else "")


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
    view = {**view, "pause": view["pause"] and describe_pause(view["pause"])}
    if jump := view.pop("clock_jump", None):
        view["clock_jump"] = describe_jump(jump)
    if installed := view.pop("tzdata_after_restart", None):
        view["tzdata"] += f" ({installed} after a restart)"
    held_by = view.pop("cluster_version_held_by", None)
    view["workers"] = describe_workers(view["workers"])
    if view["database"] is not None:
        view |= {"database": _database(view["database"]), "backups": _backups(view["backups"])}
    if view.get("archive"):
        view["archive"] = _archive(view["archive"])
    head = fields(
        [(name, value) for name, value in view.items() if name not in ("nodes", "keys", "alarms", "unreachable")]
    )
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
    errors = [
        sanitize(f"cannot connect to {item['node']}: {item['connection_error']}")
        for item in view["nodes"]
        if item["connection_error"]
    ]
    errors += [f"{slow}. {SLOW_DISK_REMEDY}" for item in view["nodes"] if (slow := describe_slow_disk(item))]
    errors += filter(None, [describe_timeout_scales(view)])
    if held_by:
        errors.append(sanitize(f"{describe_hold(view['cluster_version'], held_by)}. {HOLD_REMEDY}"))
    errors += [sanitize(held) for item in view["nodes"] if (held := describe_held_runs(item))]
    errors += map(describe_unreachable, view.get("unreachable", ()))
    return "\n\n".join(filter(None, (head, table(columns, rows), describe_alarms(view["alarms"]), "\n".join(errors))))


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
