"""The checks of `horae doctor`. Each yields the problems that it finds in the collected facts, and does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from statistics import median_low
from typing import Literal, NamedTuple

from horae.cli.cluster.clock import JUMP_REMEDY, describe_jump
from horae.cli.cluster.nodes import describe_held_runs
from horae.cli.cluster.pause import describe_pause
from horae.cli.cluster.status import (
    SLOW_DISK_REMEDY,
    STUCK_COMMIT_S,
    describe_lost_quorum,
    describe_slow_disk,
    describe_timeout_scales,
    describe_unreachable,
)
from horae.cli.support.output import Json, cell, sanitize
from node.base.version_hold import HOLD_REMEDY, describe_hold
from node.base.wording import plural

Result = Literal["ok", "skipped", "warning", "error"]

SKEW_WARNING_S = 0.5
"""Matches the alert rule in deploy/."""
SKEW_ERROR_S = 2.0
"""Beyond this, a node stops using its own clock."""
MIB, GIB = 1024**2, 1024**3
DATABASE_WARNING_FRACTION = 0.8
DISK_WARNING_BYTES = GIB
"""Four times the reserve at which a node rejects writes."""
CERTIFICATE_WARNING_S = 14 * 86_400
PROBLEMS_SHOWN_MAX = 5
RUNBOOKS = "docs/runbooks"
ARCHIVE_LAG_S_MAX = 600
START_DELAY_WARNING_MS = 10_000
"""Longer than a failover takes."""
LOAD_REMEDY = "Check the CPU use and load of the members' machines, and read their logs."
OVERLOAD_REMEDY = (
    "The cluster is probably overloaded. Add cores if the nodes are busy, add workers or slots if the targets are "
    "slow, or pause some jobs (docs/concepts/how-it-works.md#overload)."
)


@dataclass
class Facts:
    """Everything that was collected from the cluster."""

    diagnostics: dict[str, Json] = field(default_factory=dict)
    """The response to GET /v1/cluster/diagnostics, by server address."""
    server_errors: dict[str, str] = field(default_factory=dict)
    """The errors of the other server addresses, each with its remedy."""
    was_refused: bool = False
    """True if a server is up but rejected the request, for example for lack of a token."""
    jobs: Json | None = None
    """The sum of the pages of GET /v1/cluster/unrunnable-jobs."""
    jobs_error: str = ""
    overview: Json = field(default_factory=dict)
    """The response to GET /v1/overview."""
    overdue_jobs: int | None = None
    """The metric horae_jobs_overdue, which stops counting at 10,000."""

    @property
    def reports(self) -> dict[str, Json]:
        """Each responding node's report about itself."""
        found = {node: report for item in self.diagnostics.values() for node, report in item["reports"].items()}
        return dict(sorted(found.items()))

    @property
    def statuses(self) -> dict[str, Json]:
        return {node: report["status"] for node, report in self.reports.items()}

    @property
    def status(self) -> Json:
        """The most up-to-date view of the cluster."""
        return max(self.statuses.values(), key=lambda status: (status["quorum"], status["applied_index"]))

    @property
    def has_quorum(self) -> bool:
        return any(status["quorum"] for status in self.statuses.values())


@dataclass(frozen=True, kw_only=True, slots=True)
class Finding:
    """The result of one check."""

    check: str
    result: Result
    detail: str
    remedy: str | None = None


class Note(NamedTuple):
    """One observation of a check. Its "ok" or "skipped" note is shown only if there is no problem."""

    result: Result
    detail: str
    remedy: str = ""


def is_lagging(reason: str) -> bool:
    """Return True if a node is not ready for a reason that a lack of CPU time can cause."""
    return any(text in reason for text in ("catching up with the leader", "no valid session", "has stalled"))


def check_api(facts: Facts) -> Iterator[Note]:
    for message, remedy in facts.server_errors.items():
        yield Note("warning" if facts.reports else "error", message, remedy)
    for item in facts.diagnostics.values():
        connected = {peer["node"] for peer in item["reports"][item["node"]]["status"]["nodes"] if peer["reachable"]}
        for node, error in item["errors"].items():
            remedy = "If the node is running, check its --advertise-http, its certificate and the firewall."
            if is_lagging(error):
                remedy = LOAD_REMEDY
            elif node in connected:  # Raft has its own port, so the API address can still be wrong.
                remedy = f"{LOAD_REMEDY} If they are idle, check access to --advertise-http, and its certificate."
            yield Note("warning", f"{item['node']} cannot call {node}: {error}", remedy)
    yield Note("ok", f"Responses from {', '.join(facts.reports)}")


TWO_CLUSTERS = "Check --server. After a recovery or restore, stop the old cluster's nodes, or jobs run twice."


def _cluster_ids(facts: Facts) -> set[str]:
    return {status["cluster_id"] for status in facts.statuses.values()} - {""}


def _connected_remedy(status: Json) -> str:
    """Return the remedy for a node without a quorum if it is connected to a majority, otherwise ""."""
    members = [node for node in status["nodes"] if node["role"] in ("leader", "follower")]
    if sum(bool(node["reachable"]) for node in members) <= len(members) // 2:
        return ""
    return SLOW_DISK_REMEDY if any(map(describe_slow_disk, members)) else LOAD_REMEDY


def check_quorum(facts: Facts) -> Iterator[Note]:
    if not facts.has_quorum:
        remedy = f"Start or reconnect the missing members. If they are lost for good, see {RUNBOOKS}/recover.md."
        yield Note("error", describe_lost_quorum(facts.status), _connected_remedy(facts.status) or remedy)
        return
    for status in facts.statuses.values():
        if not status["quorum"]:
            yield Note(
                "error", describe_lost_quorum(status), _connected_remedy(status) or "Restore that node's connections."
            )
    if len(ids := _cluster_ids(facts)) > 1:
        yield Note("error", f"The nodes belong to different clusters: {', '.join(sorted(ids))}", TWO_CLUSTERS)
    members = [node for node in facts.status["nodes"] if node["role"] in ("leader", "follower")]
    up = sum(bool(node["reachable"]) for node in members)
    spare = max(up - len(members) // 2 - 1, 0)
    detail = (
        f"{up} of {plural(len(members), 'member')} {'is' if up == 1 else 'are'} connected, so {spare} more may fail"
    )
    if up < len(members) and not spare:
        yield Note("warning", detail, "Restore the missing members before you restart another one.")
    yield Note("ok", f"The leader is {facts.status['leader']}. {detail}")


def check_nodes(facts: Facts) -> Iterator[Note]:
    for node in facts.status["nodes"]:
        name, report = node["node"], facts.reports.get(node["node"])
        if held := describe_held_runs(node):
            yield Note("warning", held, f"If its machine is off, release them with `horae cluster purge {name}`.")
            if node["role"] == "learner":  # removed, and listed only because of its runs
                continue
        if report is not None and report["not_ready"]:
            remedy = LOAD_REMEDY if is_lagging(report["not_ready"]) else "Read the log of each unready node."
            yield Note("error", f"{name} is not ready: {report['not_ready']}", remedy)
        elif report is None and node["role"] != "worker" and node["reachable"] and not node["live"]:
            yield Note("error", f"{name} is connected, but has no session", LOAD_REMEDY)
        elif report is None and node["role"] != "worker" and not node["reachable"]:
            remedy = "Start or replace each node that is down (docs/runbooks/members.md)."
            yield Note("error", f"{name} is down or unreachable", remedy)
        elif report is None and node["live"] and node["reachable"] is False:
            yield Note("warning", f"Worker {name} is unreachable", "Read the log of each unreachable worker.")
        elif node["draining"]:
            yield Note("warning", f"{name} is draining", f"Run `horae cluster drain {name} --undo` when it is done.")
    yield Note("ok", f"Ready: {', '.join(facts.reports)}")


def check_workers(facts: Facts) -> Iterator[Note]:
    totals = facts.status["workers"]
    if unavailable := totals["live"] - totals["available"]:
        detail = f"Workers that are draining or unresponsive, or have a skewed clock: {unavailable} of {totals['live']}"
        yield Note("warning", detail, "See their state in `horae cluster workers`.")
    yield Note("ok", f"{totals['available']} available, with {plural(totals['slots'], 'slot')}")


def check_raft(facts: Facts) -> Iterator[Note]:
    remedy = "If both nodes are running, check --peers, DNS, the firewall, the certificates and the cluster secret."
    for name, status in facts.statuses.items():
        for peer in status["nodes"]:
            if peer["connection_error"]:
                yield Note("warning", f"{name} to {peer['node']} ({peer['raft']}): {peer['connection_error']}", remedy)
    if facts.reports and (scales := describe_timeout_scales(facts.status)):
        yield Note("warning", scales, "Set the same --timeout-scale on every member, and restart them one at a time.")
    if facts.server_errors:  # A node that is not a member yet is the only one to know that it cannot connect.
        yield Note("skipped", "Some servers did not report. Their /readyz and logs show their connection errors")
    yield Note("ok", "Every responding node is connected to every member")


def check_versions(facts: Facts) -> Iterator[Note]:
    voters = ("leader", "follower")
    nodes = [node for node in facts.status["nodes"] if node["version"] and (node["live"] or node["role"] in voters)]
    releases = _groups((node["node"], node["version"]) for node in nodes)
    newer = [node["node"] for node in nodes if (node["cluster_version_max"] or 0) > facts.status["cluster_version"]]
    remedy = f"Finish the rolling upgrade ({RUNBOOKS}/upgrade.md)."
    if held_by := facts.status.get("cluster_version_held_by"):
        yield Note("warning", describe_hold(facts.status["cluster_version"], held_by), HOLD_REMEDY)
    if len(releases) > 1:
        yield Note("warning", f"Mixed releases: {', '.join(releases)}", remedy)
    elif newer and not held_by:
        yield Note("warning", f"A newer cluster version is supported by {', '.join(newer)}, but not in use", remedy)
    if len(zones := _groups((node, status["tzdata"]) for node, status in facts.statuses.items())) > 1:
        remedy = "Install the same tzdata on every node, and restart it. Until then, next ticks are not recomputed."
        yield Note("warning", f"Mixed time zone data: {', '.join(zones)}", remedy)
    for node, status in facts.statuses.items():
        if installed := status.get("tzdata_after_restart"):
            detail = f"{node} uses tzdata {status['tzdata']}, but {installed} is installed"
            yield Note("warning", detail, "Restart the nodes, one at a time.")
    yield Note("ok", f"Release {', '.join(releases) or 'unknown'}, cluster version {facts.status['cluster_version']}")


def check_clocks(facts: Facts) -> Iterator[Note]:
    """Compare the clocks of one collection with their median. Report only skew that network delay cannot explain."""
    if jump := facts.status.get("clock_jump"):
        yield Note("error", describe_jump(jump), JUMP_REMEDY)
    reports = max((item["reports"] for item in facts.diagnostics.values()), key=len)
    if len(reports) < 2:
        yield Note("skipped", "Only one node responded")
        return
    middle_s = median_low(report["clock_s"] for report in reports.values())
    middle, reference = next(item for item in reports.items() if item[1]["clock_s"] == middle_s)
    for node, report in reports.items():
        skew_s = report["clock_s"] - middle_s
        certain_s = abs(skew_s) - report["clock_error_s"] - reference["clock_error_s"]
        if certain_s > SKEW_WARNING_S:
            detail = f"{node} is {abs(skew_s):.1f} s {'ahead of' if skew_s > 0 else 'behind'} {middle}"
            yield Note("error" if certain_s > SKEW_ERROR_S else "warning", detail, "Fix time synchronization (NTP).")
    yield Note("ok", f"No skew above {SKEW_WARNING_S:g} s was measured")


def check_disk(facts: Facts) -> Iterator[Note]:
    remedy = "Free disk space, or keep fewer runs and logs (--keep-days, --log-mib)."
    free = {
        node: item["disk_free_bytes"] for node, item in facts.statuses.items() if item["disk_free_bytes"] is not None
    }
    low = {node["node"] for status in facts.statuses.values() for node in status["nodes"] if node["disk_low"]}
    for node in sorted(low):
        yield Note("error", f"The disk of {node} is nearly full, and the node rejects writes", remedy)
    views = [node for status in facts.statuses.values() for node in status["nodes"] if node.get("slow_commit_s")]
    slowest = {node["node"]: node for node in sorted(views, key=lambda node: (node["node"], node["slow_commit_s"]))}
    for slow in slowest.values():
        is_stuck = slow["slow_commit_s"] >= STUCK_COMMIT_S
        yield Note("error" if is_stuck else "warning", describe_slow_disk(slow), SLOW_DISK_REMEDY)
    for node, free_bytes in free.items():
        if free_bytes < DISK_WARNING_BYTES and node not in low:
            yield Note("warning", f"{node} has only {free_bytes // MIB} MiB free", remedy)
    if free:
        yield Note("ok", f"At least {min(free.values()) / GIB:.1f} GiB is free on each responding node")
    yield Note("skipped", "Free space has not been measured yet")


def check_certificates(facts: Facts) -> Iterator[Note]:
    remedy = "Replace the file, for example with `horae cluster renew-certs`. No restart is needed."
    for node, report in facts.reports.items():
        for setting, expires_s in report["certificates"].items():
            if expires_s <= report["clock_s"]:
                yield Note("error", f"The {setting} of {node} expired on {_date(expires_s)}", remedy)
            elif expires_s - report["clock_s"] < CERTIFICATE_WARNING_S:
                yield Note("warning", f"The {setting} of {node} expires on {_date(expires_s)}", remedy)
    times_s = [expires_s for report in facts.reports.values() for expires_s in report["certificates"].values()]
    yield Note("ok", f"The first certificate expires on {_date(min(times_s))}" if times_s else "TLS is not in use")


def check_sso(facts: Facts) -> Iterator[Note]:
    providers = {node: report.get("sso", []) for node, report in facts.reports.items()}
    nodes_by_config: dict[str, list[str]] = {}
    for node, found in providers.items():
        nodes_by_config.setdefault(str([(one["issuer"], one["config_digest"]) for one in found]), []).append(node)
        for one in found:
            if one["problem"]:
                remedy = "Check the provider and --sso-config. Jobs, API tokens and existing sessions keep working."
                yield Note("warning", f"{node} cannot use the provider {one['issuer']}: {one['problem']}", remedy)
    if len(nodes_by_config) > 1:
        groups = " and ".join(", ".join(nodes) for nodes in nodes_by_config.values())
        yield Note("warning", f"--sso-config differs between {groups}", "Restart the nodes with the same file.")
    issuers = sorted({one["issuer"] for found in providers.values() for one in found})
    yield Note("ok", f"The nodes reach {', '.join(issuers)}" if issuers else "Single sign-on is not in use")


def check_digests(facts: Facts) -> Iterator[Note]:
    if len(_cluster_ids(facts)) > 1:
        yield Note("skipped", "The nodes belong to different clusters")
        return
    for name, status in facts.statuses.items():
        for node in status["nodes"]:
            if node["digest_matches"] is False and node["live"] is not False:
                detail = f"The state of {node['node']} differs from that of {name} at log index {node['digest_index']}"
                yield Note("error", detail, f"See {RUNBOOKS}/corruption.md.")
    if len(matching := [node["node"] for node in facts.status["nodes"] if node["digest_matches"]]) > 1:
        yield Note("ok", f"The states of {', '.join(matching)} matched when they were last compared")
    yield Note("skipped", "No two states have been compared yet")


def check_alarms(facts: Facts) -> Iterator[Note]:
    for alarm in facts.status["alarms"]:
        node, reason = alarm["node"], alarm["reason"] or "an admin token shows the reason"
        cause = f"at {cell(alarm['raised_at'])} ({reason})"
        if alarm["rebuilt"]:
            remedy = f"Check its disk and memory, then run `horae cluster alarm clear {node}`."
            yield Note("warning", f"{node} found corruption {cause} and was rebuilt", remedy)
        else:
            yield Note("error", f"{node} found corruption {cause} and is rebuilding", f"See {RUNBOOKS}/corruption.md.")
    yield Note("ok", "No corruption alarms")


def describe_unavailable(item: Json) -> str:
    """Describe an item of the overview's `unavailable_destinations`."""
    waiting = plural(item["waiting_runs"], "run waits", "runs wait")
    return sanitize(f"{item['destination']} is unavailable for team {item['team']}, and {waiting}: {item['error']}")


def check_egress(facts: Facts) -> Iterator[Note]:
    remedy = "Check that node's DNS, routes, firewall, proxy and egress rules. Until then, runs go to other nodes."
    for item in facts.status.get("unreachable", ()):
        yield Note("warning", describe_unreachable(item), remedy)
    for item in (facts.overview or {}).get("unavailable_destinations", ()):
        yield Note("warning", describe_unavailable(item), "Bring the service back, or correct the jobs' address.")
    yield Note("ok", "No node has failed to reach a target that another reached")


def check_database(facts: Facts) -> Iterator[Note]:
    sizes = {node: status["database"] for node, status in facts.statuses.items()}
    for node, size in sizes.items():
        if size["live_bytes"] > DATABASE_WARNING_FRACTION * size["max_bytes"]:
            detail = f"The database of {node} is {size['live_bytes'] / size['max_bytes']:.0%} full"
            yield Note("warning", detail, "Keep fewer runs (--keep-days), or raise --db-max-mib.")
        elif (unused := size["file_bytes"] - size["live_bytes"]) > max(size["live_bytes"], GIB):
            detail = f"The database file of {node} has {unused / GIB:.1f} GiB of unused space"
            yield Note("warning", detail, "Reclaim it with `horae cluster defrag` (docs/runbooks/disk-space.md).")
    yield Note("ok", f"The largest database holds {max(size['live_bytes'] for size in sizes.values()) // MIB:,} MiB")


def check_archive(facts: Facts) -> Iterator[Note]:
    remedy = "See docs/runbooks/archive.md."
    archives = {node: status["archive"] for node, status in facts.statuses.items() if status.get("archive")}
    for node, archive in archives.items():
        if archive["files_missing"]:
            yield Note("warning", f"{node} lacks {archive['files_missing']:,} of the history files", remedy)
        if archive["last_error"]:
            yield Note("warning", f"{node} {archive['last_error']}", remedy)
        if archive["lag_s"] > ARCHIVE_LAG_S_MAX:
            yield Note("error", f"Archiving on {node} has been behind for {archive['lag_s']:,.0f} s", remedy)
    yield Note("ok", f"The archive holds {plural(max((item['runs'] for item in archives.values()), default=0), 'run')}")


def check_backups(facts: Facts) -> Iterator[Note]:
    intervals_s = [item["backups"]["interval_s"] for item in facts.statuses.values() if item["backups"]["interval_s"]]
    if not intervals_s:
        yield Note("skipped", "No responding node takes scheduled backups")
        return
    backups, remedy = facts.status["backups"], "Check the backup location, and the log of the leader."
    if (last_at := backups["last_success_at"]) is None:
        yield Note("warning", "No scheduled backup has succeeded yet", remedy)
    elif facts.reports[facts.status["node"]]["clock_s"] - datetime.fromisoformat(last_at).timestamp() > 2 * max(
        intervals_s
    ):
        yield Note("error", f"The last backup, at {cell(last_at)}, is more than two intervals old", remedy)
    if backups["last_error"]:
        failed_at = cell(backups["last_error_at"])
        yield Note("warning", f"The backup at {failed_at} failed: {backups['last_error']}", remedy)
    yield Note("ok", f"The last backup was at {cell(last_at)}")


def check_keys(facts: Facts) -> Iterator[Note]:
    remedy = f"Run `horae cluster keys status`, and see {RUNBOOKS}/rotate-keys.md."
    for node, status in facts.statuses.items():
        if missing := status["keys"]["secrets_without_key"]:
            yield Note("error", f"{node} lacks the encryption key of {missing} of the stored secrets", remedy)
    keys = {node["node"]: node["keys"] for node in facts.status["nodes"] if node["live"] is not False and node["keys"]}
    for node in (node for node, item in keys.items() if item["file_invalid"]):
        yield Note("warning", f"The secret file of {node} is invalid, so the node could not restart", remedy)
    if len(versions := _groups((node, item["version"]) for node, item in keys.items())) > 1:
        yield Note("warning", f"The nodes have different versions of the secret file: {', '.join(versions)}", remedy)
    if any(len(item[kind]) > 1 for item in keys.values() for kind in ("cluster_secrets", "encryption_keys")):
        yield Note("warning", "A key rotation is unfinished", remedy)
    yield Note("ok", "No key rotation is in progress")


def check_pause(facts: Facts) -> Iterator[Note]:
    if facts.status["pause"] is not None:
        yield Note("warning", describe_pause(facts.status["pause"]), f"No job runs. See {RUNBOOKS}/pause.md.")
    yield Note("ok", "The cluster is not paused")


def check_jobs(facts: Facts) -> Iterator[Note]:
    if facts.jobs_error:
        yield Note("warning", facts.jobs_error)
    if (jobs := facts.jobs) is None:
        if not facts.jobs_error:
            yield Note("warning" if facts.has_quorum else "skipped", "This check needs a quorum")
        return
    scope = plural(jobs["checked"], "job")
    if jobs["next_cursor"] is not None:
        scope = f"the first {jobs['checked']:,} of {jobs['total']:,} jobs (--jobs-max)"
    remedy = (
        "Start a node with those tags or target types (allow_commands, docker_socket), grant the target type to the "
        "team (`horae team set TEAM --target-types`), or change the job. If such a node is running, look for "
        "`executor is unavailable` in its log."
    )
    if jobs["unrunnable"]:
        yield Note("error", f"No node can run {jobs['unrunnable']:,} of {scope}", remedy)
    if jobs["queued_runs"]:
        yield Note("error", f"Queued runs that no node can run: {jobs['queued_runs']:,}", remedy)
    if wrong := jobs.get("wrong_next_ticks"):
        detail = f"Jobs whose next tick differs from their schedule: {wrong:,}"
        yield Note("error", detail, "Find them with `horae job list --health late`, and run `horae job explain JOB`.")
    for job in jobs["examples"][: PROBLEMS_SHOWN_MAX - 2]:
        yield Note("error", f"{job['team']}/{job['name']}: {job['reason']}", remedy)
    if not facts.overview:
        return
    checked = [f"Checked that a node can run {scope}"]
    if not facts.overview["cluster"]["pause"]:  # Ticks and runs are meant to wait during a pause.
        yield from _delays(facts)
        overdue = "Overdue ticks were not checked" if facts.overdue_jobs is None else "No tick is over 10 s overdue"
        checked += [overdue, "No job is marked late"]
    for health in ("failing", "quarantined"):
        if count := facts.overview["jobs"][health]:
            checked.append(f"{health.capitalize()} jobs: {count:,} (`horae job list --health {health}`)")
    yield Note("ok", ". ".join(checked))


def _delays(facts: Facts) -> Iterator[Note]:
    if facts.overdue_jobs:
        detail = f"The next tick of at least {plural(facts.overdue_jobs, 'job')} is over 10 s overdue"
        yield Note("warning", detail, OVERLOAD_REMEDY)
    # The current minute may have no results yet.
    delay_ms = max(minute["start_delay_p50_ms"] or 0 for minute in facts.overview["intervals"][-2:])
    if delay_ms > START_DELAY_WARNING_MS:
        yield Note("warning", f"Recent runs waited a median of {delay_ms / 1000:,.0f} s to start", OVERLOAD_REMEDY)
    if late := facts.overview["jobs"]["late"]:
        remedy = "Run `horae job list --health late` and `horae job explain JOB`. Many late jobs suggest overload."
        yield Note("warning", f"Late jobs, whose runs do not start: {late:,}", remedy)


def check_notifications(facts: Facts) -> Iterator[Note]:
    if (failing := facts.overview.get("failing_destinations")) is None:
        yield Note("skipped", "This check needs a quorum")
        return
    remedy = "`horae job show` names the destination. Correct it, and try it with `horae notify test`."
    for item in failing:
        yield Note("warning", describe_failing_destination(item), remedy)
    yield Note("ok", "No delivery is failing")


def describe_failing_destination(item: Json) -> str:
    return sanitize(f"A notification of {item['team']}/{item['job_name']} was not delivered: {item['error']}")


CHECKS: dict[str, Callable[[Facts], Iterator[Note]]] = {
    "api": check_api,
    "quorum": check_quorum,
    "nodes": check_nodes,
    "workers": check_workers,
    "egress": check_egress,
    "raft": check_raft,
    "versions": check_versions,
    "clocks": check_clocks,
    "disk": check_disk,
    "database": check_database,
    "certificates": check_certificates,
    "sso": check_sso,
    "digests": check_digests,
    "alarms": check_alarms,
    "archive": check_archive,
    "backups": check_backups,
    "keys": check_keys,
    "pause": check_pause,
    "jobs": check_jobs,
    "notifications": check_notifications,
}


def run_checks(facts: Facts) -> list[Finding]:
    """Return one finding per check. If no node responded, only the first check can run."""
    return [
        _finding(name, list(check(facts)) if facts.reports or name == "api" else [Note("skipped", "No node reported")])
        for name, check in CHECKS.items()
    ]


def _finding(check: str, notes: list[Note]) -> Finding:
    problems = [note for result in ("error", "warning") for note in notes if note.result == result]
    shown = problems[:PROBLEMS_SHOWN_MAX] or notes[:1]
    more = f"; and {len(problems) - len(shown)} more" if len(problems) > len(shown) else ""
    return Finding(
        check=check,
        result=shown[0].result,
        detail="; ".join(note.detail.removesuffix(".") for note in shown) + f"{more}.",
        remedy=" ".join(dict.fromkeys(note.remedy for note in shown if note.remedy)) or None,
    )


def _groups(values: Iterable[tuple[str, object]]) -> list[str]:
    """Group (node, value) pairs by value, as in ["0.1.0 (n1, n2)", "0.2.0 (n3)"]."""
    nodes: dict[object, list[str]] = {}
    for node, value in values:
        nodes.setdefault(value, []).append(node)
    return [f"{value} ({', '.join(names)})" for value, names in nodes.items()]


def _date(unix_s: float) -> str:
    return datetime.fromtimestamp(unix_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
