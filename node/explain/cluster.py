"""Findings about the members, from what each of them knows. No message depends on the member that is asked."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from statistics import median_low

from node.base.clock import rfc3339
from node.base.version_hold import HOLD_REMEDY, describe_hold
from node.base.wording import listed, plural
from node.explain.links import check_links, lossy_links, one_per_node, other_end
from node.explain.lost_data import check_data
from node.explain.member import SPACE_REMEDY, WAIT_REMEDY
from node.interface.cluster import ClusterView
from node.interface.explanations import Finding, error, warning
from node.interface.responses import NodeResponse
from node.session.clock_skew import TRUSTED_MS
from node.session.heartbeats import Report
from raftlog.base.interface import SLOW_DISK_REMEDY, STUCK_COMMIT_S

SKEW_WARNING_MS = 500
VOTERS = ("leader", "follower")
CORRUPTION_REMEDY = "Keep every data directory, and see docs/runbooks/corruption.md."
KEYS_REMEDY = "Run `horae cluster keys status`, and see docs/runbooks/rotate-keys.md."


def check_cluster(view: ClusterView, reports: Mapping[str, Report], clocks_ms: Mapping[str, int]) -> Iterator[Finding]:
    """Yield the members' own findings and those that follow from the status. `clocks_ms` are their wall clocks."""
    losses = lossy_links(reports)
    lossy = list(check_links(losses))
    reported = list(one_per_node(_reported(view, reports, {finding.node for finding in lossy})))
    yield from lossy
    if not view.quorum:
        yield from check_data(reports)
    yield from _starting(view, reports)
    yield from _availability(view, reported, {sender for sender, _ in losses})
    for node in view.nodes:
        yield from _node(node)
    yield from _integrity(view)
    yield from _clocks(view, clocks_ms)
    yield from _configuration(view, reports, {*reports, *clocks_ms})
    if unavailable := view.workers.live - view.workers.available:
        message = (
            f"Cluster workers that are draining, unresponsive or clock-skewed: {unavailable} of {view.workers.live}."
        )
        yield warning("workers_unavailable", message, "See their state in `horae cluster workers`.")
    if held := view.workers.disconnected_claims:
        remedy = "Find them in `horae cluster workers`. If a machine is off, run `horae cluster purge NODE`."
        yield warning("runs_held", f"Cluster workers that are down hold {plural(held, 'run')}.", remedy)
    if pause := view.pause:
        reason = f" ({pause.reason})" if pause.reason else ""
        message = f"The cluster has been paused since {rfc3339(pause.since_ms)}{reason}, so no job starts."
        yield warning("cluster_paused", message, "Run `horae cluster resume` when ready (docs/runbooks/pause.md).")


def _reported(view: ClusterView, reports: Mapping[str, Report], lossy: Collection[str | None]) -> Iterator[Finding]:
    """Yield the members' own findings, without those that a member's own fault makes it get wrong."""
    voters = [node for node in view.nodes if node.role in VOTERS]
    has_majority = view.quorum or 2 * sum(bool(node.reachable) for node in voters) > len(voters)
    full = {node.node for node in view.nodes if node.disk_low}
    members = {node.node for node in voters}
    for reporter, report in reports.items():
        is_lagging = any(code == "member_lagging" for code, *_ in report.findings)
        untrue: set[str] = set()
        if is_lagging:
            # It only hears from the quorum too late. If there is none, nobody has taken its work.
            untrue |= {"no_quorum" if has_majority else "member_lagging", "api_unreachable"}
        if reporter in full or reporter in lossy:
            untrue |= {"peer_unreachable", "api_unreachable"}
        for code, severity, node, message, remedy in report.findings:
            # A link outlasts the removal of its member for a moment, and so does a report about it.
            if code not in untrue and (code != "peer_unreachable" or node in members):
                cause = other_end(reports, reporter, node) if code == "peer_unreachable" else None
                yield Finding(code=code, severity=severity, node=node, message=message, remedy=remedy, caused_by=cause)


def _starting(view: ClusterView, reports: Mapping[str, Report]) -> Iterator[Finding]:
    """Yield a finding while most members are starting. Fewer cannot explain what the whole cluster lacks."""
    voters = [node.node for node in view.nodes if node.role in VOTERS]
    starting = [node for node in voters if node in reports and reports[node].is_starting]
    if 2 * len(starting) > len(voters):
        subject = f"Nodes {listed(starting)} are" if starting[1:] else f"Node {starting[0]} is"
        yield warning("cluster_starting", f"{subject} starting.", WAIT_REMEDY)


def _availability(view: ClusterView, reported: Sequence[Finding], measuring: set[str]) -> Iterator[Finding]:
    """Yield the reported findings, with one `member_down` in place of all that concern a silent member.

    The members in `measuring` report lossy links, so they are running even if their sessions lapse.
    """
    voters = [node for node in view.nodes if node.role in VOTERS]
    # Without a quorum, `live` is None for a connected member whose session has ended, and it cannot open another.
    absent = {node.node for node in voters if node.live is False or not (node.live or node.reachable)}
    running = {one.node for one in reported if one.code in ("node_not_ready", "no_quorum", "member_lagging")}
    down = absent - running - measuring - {view.node}
    down -= {node.node for node in voters if node.disk_low and node.reachable}
    if [(node.node, node.disk_low) for node in voters if node.reachable] == [(view.node, True)]:
        down = set()  # A member with a full disk has closed its connections itself.
    yield from (one for one in reported if one.node not in down or not one.code.endswith("_unreachable"))
    for name in down - {alarm.node for alarm in view.alarms if not alarm.rebuilt}:
        causes = (one.message for one in reported if (one.code, one.node) == ("peer_unreachable", name))
        message = f"Node {name} is down, hung or cut off. {next(causes, 'It does not renew its session.')}"
        remedy = "Check its machine and network, and restart it. If its data is lost, see docs/runbooks/members.md."
        yield error("member_down", message, remedy, name)
    if view.quorum:
        yield from _margin(len(voters), len(voters) - len(absent))


def _margin(members: int, working: int) -> Iterator[Finding]:
    """Yield a finding if one more failure would stop the cluster. Nobody expects a lone member to survive one."""
    if members == 1 or working != members // 2 + 1:
        return
    if working < members:
        message = f"Only {working} of {members} members work, so no other may fail."
        yield warning("quorum_at_risk", message, "Bring the missing members back before you restart another one.")
    else:
        message = f"The cluster has only {members} members, and stops if either fails."
        yield warning("quorum_at_risk", message, "Add a third member (docs/runbooks/members.md).")


def _node(node: NodeResponse) -> Iterator[Finding]:
    name = node.node
    if node.live is False and node.claims:
        until = f"until it returns, lease_s ends, or you turn its machine off and run `horae cluster purge {name}`"
        message = f"Node {name} is down and holds {plural(node.claims, 'run')} {until}."
        yield warning("runs_held", message, "See docs/runbooks/restart.md.", name)
    if node.draining:
        remedy = f"Run `horae cluster drain {name} --undo` after the maintenance."
        yield warning("node_draining", f"Node {name} is draining.", remedy, name)
    if node.disk_low:
        yield error("disk_full", f"Node {name} has too little disk space, so it rejects writes.", SPACE_REMEDY, name)
    if seconds := node.slow_commit_s:
        report = error if seconds >= STUCK_COMMIT_S else warning
        message = f"The disk of {name} is slow: a commit waits {seconds:.2f} s for its two syncs."
        yield report("disk_slow", message, f"{SLOW_DISK_REMEDY.capitalize()}.", name)
    if node.live and node.keys and node.keys.file_invalid:
        message = f"The secret file of {name} is invalid, so the node could not restart."
        yield warning("key_file_invalid", message, KEYS_REMEDY, name)


def _integrity(view: ClusterView) -> Iterator[Finding]:
    # Each side of a mismatch sees the other as different, so the finding blames neither.
    if any(node.digest_matches is False and node.live is not False for node in view.nodes):
        yield error("state_mismatch", "The states of the members differ. Their logs say where.", CORRUPTION_REMEDY)
    # A member that was replaced or removed during its rebuild never reports the end of it.
    absent = {node.node for node in view.nodes if node.role in VOTERS and not (node.live and view.quorum)}
    for alarm in view.alarms:  # Only an admin may see the reason, which can quote any record.
        found = f"Node {alarm.node} found corruption at {rfc3339(alarm.raised_ms)}"
        if alarm.rebuilt or alarm.node not in absent:
            remedy = f"Check its disk and memory, then run `horae cluster alarm clear {alarm.node}`."
            yield warning("corruption_alarm", f"{found}.", remedy, alarm.node)
        else:
            yield error("rebuilding", f"{found} and is rebuilding.", CORRUPTION_REMEDY, alarm.node)


def _clocks(view: ClusterView, clocks_ms: Mapping[str, int]) -> Iterator[Finding]:
    if jump := view.clock_jump:
        offset = f"{abs(jump.offset_ms) / 1000:,.0f} s {'ahead' if jump.offset_ms > 0 else 'back'}"
        message = f"Most members' clocks jumped {offset}. The cluster keeps its time until {rfc3339(jump.accept_ms)}."
        yield error("clock_jump", message, "Correct the clocks or, if they are right, run `horae cluster accept-time`.")
        return
    middle_ms = median_low(clocks_ms.values())
    for node, clock_ms in clocks_ms.items():
        if (skew_ms := abs(clock_ms - middle_ms)) > SKEW_WARNING_MS:
            report, side = error if skew_ms > TRUSTED_MS else warning, "ahead of" if clock_ms > middle_ms else "behind"
            message = f"The clock of {node} is {skew_ms / 1000:.1f} s {side} the other members'."
            yield report("clock_skew", message, "Fix time synchronization (docs/runbooks/clocks.md).", node)


def _configuration(view: ClusterView, reports: Mapping[str, Report], heard: set[str]) -> Iterator[Finding]:
    nodes = [node for node in view.nodes if node.version and (node.live or node.role in VOTERS)]
    live = [node for node in nodes if node.live]
    remedy = "Finish the upgrade (docs/runbooks/upgrade.md)."
    if view.cluster_version_held_by:
        message = describe_hold(view.cluster_version, view.cluster_version_held_by)
        yield warning("upgrade_unfinished", f"{message}.", HOLD_REMEDY)
    if releases := _differences([(node.node, node.version) for node in nodes]):
        yield warning("upgrade_unfinished", f"The releases differ: {releases}.", remedy)
    elif not view.cluster_version_held_by and any(
        (one.cluster_version_max or 0) > view.cluster_version for one in nodes
    ):
        yield warning("upgrade_unfinished", "A newer cluster version is supported, but not in use.", remedy)
    settings: dict[str, Sequence[tuple[str, object]]] = {
        "--timeout-scale": [(node.node, node.timeout_scale) for node in live],
        "tzdata": [(node.node, view.tzdata_by_node[node.node]) for node in live],
    }
    for name in {name for report in reports.values() for name in report.settings if not releases}:
        settings[name] = [(node, reports.get(node, Report()).settings.get(name, "unset")) for node in sorted(heard)]
    for name, values in settings.items():
        if differences := _differences(values):
            remedy = f"Give every member the same {name}, and restart them one at a time."
            yield warning("settings_differ", f"The members differ in {name}: {differences}.", remedy)
    keys = [node.keys for node in live if node.keys]
    is_rotating = any(len(one.cluster_secrets) > 1 or len(one.encryption_keys) > 1 for one in keys)
    if is_rotating or len({one.version for one in keys}) > 1:
        yield warning("key_rotation_unfinished", "A key rotation is unfinished.", KEYS_REMEDY)


def _differences(values: Sequence[tuple[str, object]]) -> str:
    """Describe (node, value) pairs as in "1 on n1, 3 on n2". Return "" if the values are equal."""
    return ", ".join(f"{value} on {node}" for node, value in values) if len({one for _, one in values}) > 1 else ""
