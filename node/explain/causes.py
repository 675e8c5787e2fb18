"""Put each finding about the cluster beneath the finding that explains it. See "Diagnosis" in node/DESIGN.md.

The checks report what they measure and know nothing of each other. EFFECTS is the one place that relates them.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from node.interface.explanations import SEVERITIES, ClusterCode, Finding, FindingKey

Codes = tuple[ClusterCode, ...]


class Effects(NamedTuple):
    """The findings that a cause explains."""

    local: Codes = ()
    """Those about the same node and team as the cause."""
    anywhere: Codes = ()
    """Those about any node or none, unless they concern one team."""


_LATE: Codes = ("tick_overdue", "cluster_behind", "started_late", "jobs_late")
_WITHOUT_MEMBER: Codes = ("quorum_at_risk", "runs_unplaceable", *_LATE)
_BACKGROUND: Codes = ("archive_files_missing", "archive_failed", "archive_behind", "audit_stream_stalled")
"""Background work that a member cannot do while it is slow or cut off."""
_CUT_OFF: Codes = ("peer_unreachable", "no_quorum", "node_not_ready", "api_unreachable")
_ABSENT: Codes = ("api_unreachable", "runs_held", "server_unavailable", *_BACKGROUND)
_DOWN: Codes = (*_CUT_OFF, *_ABSENT)
_SLOW: Codes = ("member_lagging", "node_not_ready", "api_unreachable", *_BACKGROUND)
_TEAM_WAITS = Effects(local=_LATE, anywhere=("started_late", "jobs_late"))

EFFECTS: dict[str, Effects] = {
    "data_missing": Effects(anywhere=("no_quorum", "node_not_ready", "api_unreachable")),
    "cluster_starting": Effects(anywhere=("outage", "no_matching_node", *_CUT_OFF, *_WITHOUT_MEMBER)),
    "outage": Effects(anywhere=_LATE),
    "disk_full": Effects(("member_down", "run_logs_lost", *_DOWN), _WITHOUT_MEMBER),
    "rebuilding": Effects(_DOWN, _WITHOUT_MEMBER),
    "raft_frozen": Effects(("member_down", "member_lagging", *_DOWN), _WITHOUT_MEMBER),
    "certificate_expired": Effects(("member_down", *_DOWN)),
    # Any member loses its quorum for moments if the link to its leader is lossy.
    "link_lossy": Effects(
        ("member_down", *_ABSENT), ("link_slow", "member_lagging", "quorum_at_risk", *_CUT_OFF, *_LATE)
    ),
    "disk_slow": Effects(_SLOW, _LATE),
    "cpu_starved": Effects((*_SLOW, "node_stalled", "target_type_down"), _LATE),
    "link_slow": Effects(_SLOW, _LATE),
    "member_lagging": Effects(("node_not_ready", *_ABSENT), _WITHOUT_MEMBER),
    "member_down": Effects(_DOWN, _WITHOUT_MEMBER),
    "peer_unreachable": Effects(("no_quorum", "node_not_ready", "api_unreachable")),
    "no_quorum": Effects(_ABSENT, _WITHOUT_MEMBER),
    "node_not_ready": Effects(_ABSENT, _WITHOUT_MEMBER),
    "clock_jump": Effects(anywhere=_LATE),
    "s3_unavailable": Effects(("archive_failed", "archive_behind")),
    "archive_failed": Effects(("archive_behind",)),
    "backup_failed": Effects(("backup_overdue",)),
    "target_type_down": Effects(anywhere=("runs_unplaceable",)),
    "runs_unplaceable": Effects(anywhere=("jobs_late",)),
    "destination_unavailable": _TEAM_WAITS,
    "no_task_worker": _TEAM_WAITS,
    "task_workers_busy": _TEAM_WAITS,
    "tick_overdue": Effects(("cluster_behind", "started_late", "jobs_late")),
    "cluster_behind": Effects(("started_late",)),
    "started_late": Effects(("jobs_late",)),
}
"""The causes, the deepest first. Each explains only codes that are listed after it or not at all, so none can loop."""
_DEPTHS = {code: depth for depth, code in enumerate(EFFECTS)}


def by_cause(findings: Iterable[Finding]) -> list[Finding]:
    """Return the root causes, most severe first, each followed by its consequences. The function is idempotent.

    A root cause is as severe as the worst of its consequences, because only it raises an alert. A consequence has
    `caused_by` instead of a remedy, which would treat the symptom.
    """
    found = sorted(findings, key=_order)
    causes = sorted((one for one in found if one.code in EFFECTS), key=lambda one: _DEPTHS[one.code])
    roots: list[Finding] = []
    consequences: defaultdict[FindingKey, list[Finding]] = defaultdict(list)
    for finding in found:
        root = _root_of(finding, causes)
        if root is finding:
            roots.append(replace(finding, caused_by=None))
        else:
            consequences[root.key].append(replace(finding, caused_by=root.key, remedy=None))
    incidents = [list(_incident(root, consequences.pop(root.key, ()))) for root in roots]
    incidents.sort(key=lambda incident: _order(incident[0]))
    return [finding for incident in incidents for finding in incident]


def _root_of(finding: Finding, causes: Sequence[Finding]) -> Finding:
    cause = next((one for one in causes if _explains(one, finding)), None)
    return finding if cause is None else _root_of(cause, causes)


def _explains(cause: Finding, finding: Finding) -> bool:
    effects = EFFECTS[cause.code]
    if finding.code in effects.local and (finding.node, finding.team) == (cause.node, cause.team):
        return True
    if finding.code in effects.anywhere and finding.team is None:
        return True
    # Each end of a broken link names the other as its cause (links.py). The first one is taken as the root.
    return finding.caused_by == cause.key and cause.code == finding.code and str(cause.node) < str(finding.node)


def _incident(root: Finding, consequences: Sequence[Finding]) -> Iterator[Finding]:
    severities = [one.severity for one in (root, *consequences)]
    yield replace(root, severity=max(severities, key=SEVERITIES.index))
    yield from consequences


def _order(finding: Finding) -> tuple[int, bool, str, str, str]:
    """Sort by severity. Among errors, the loss of the quorum comes first, because it stops every job."""
    rank = -SEVERITIES.index(finding.severity)
    return rank, finding.code != "no_quorum", finding.team or "", finding.code, finding.node or ""
