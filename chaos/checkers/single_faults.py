"""Checkers for a fault that hits a healthy cluster alone, under the steady workload."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from itertools import product
from math import inf
from typing import NamedTuple

from chaos.history.allowances import Allowance
from chaos.history.events import Claimed, Fault, HealthReport, History, Violation
from chaos.history.queries import acknowledged
from chaos.history.tick_oracle import ticks_of
from chaos.history.windows import has_fault

TICK_DELAY_S_MAX = Allowance(15.0)
REMEMBERED_S = Allowance(30.0)
KEEP_UP_S = Allowance(15.0)
KEEP_UP_S_MAX = Allowance(240.0)
RELAPSE_S = Allowance(300.0)
SHOWN_S = Allowance(30.0)
LINGERS_S = Allowance(900.0)
CLEAR_S = REMEMBERED_S + KEEP_UP_S
"""Time from healing until the findings must be gone."""

Seen = tuple[str, str | None]
"""The code and the node of a finding."""


class Expected(NamedTuple):
    """The findings that one kind of fault must cause. Times are in seconds from its start."""

    codes: tuple[str, ...]
    """Each must name every victim: the members in the second word of the fault's description, joined by `+`."""
    from_s: float = 16.0
    """A negative time counts from the end, for a fault that takes an unknown time to inject."""
    until_s: float = inf
    """The time after which the product may heal the fault by itself."""
    also: tuple[str, ...] = ()
    """Other findings that are true, but need not be reported. Each names a victim or no node."""
    of_others: tuple[str, ...] = ()
    """Findings that may be true of any member."""
    causes: tuple[str, ...] = ()
    """The findings that may be root causes, if not all of the above may."""
    has_majority: bool = True
    """False if the fault leaves no healthy majority, so that ticks may be late."""


_INSTANT = Expected((), from_s=0.0, until_s=0.0)
"""A fault that is over before a finding is due. None may remain."""
_INSTANT_OUTAGE = _INSTANT._replace(has_majority=False)
_MEMBERS_HEALTHY = Expected((), from_s=6.0)
"""A lasting fault for which no member may be blamed."""
_WORKER_DOWN = _MEMBERS_HEALTHY._replace(also=("workers_unavailable", "runs_held"))
_DOWN = Expected(("member_down",))
_ONE_LINK = Expected(("peer_unreachable",), from_s=12.0, also=("no_quorum",))  # One may not reach the leader.
_REBUILT = Expected(("corruption_alarm",), from_s=-5.0)
_SLOW_DISK = Expected(("member_lagging", "disk_slow"), causes=("disk_slow",))
_STARVED = Expected(
    ("member_lagging", "cpu_starved"), from_s=20.0, also=("node_stalled", "target_type_down"), causes=("cpu_starved",)
)
_SLOW_LINK = Expected(("member_lagging", "link_slow"), from_s=20.0, causes=("link_slow",))
_COMES_AND_GOES = ("member_down", "no_quorum", "node_not_ready")
"""The states through which a member passes as it leaves and returns."""
_EITHER_END = ("peer_unreachable", "api_unreachable")
"""The findings about a broken link, which cannot tell its ends apart."""
EXPECTED = {
    "kill": _DOWN,
    "pause": _DOWN,
    "partition": _DOWN,
    **dict.fromkeys(("absent-tagged", "isolate", "isolate-leader", "one-way", "reset", "kill-gateway"), _DOWN),
    "majority-ring": _ONE_LINK,
    **dict.fromkeys(("ring", "bridge"), _ONE_LINK._replace(codes=())),  # The simulator has no connection errors.
    "flap": Expected(
        (), from_s=6.0, also=(*_COMES_AND_GOES, "member_lagging", "link_slow", "link_lossy"), of_others=_EITHER_END
    ),
    "packet-loss": Expected(
        ("link_lossy",),
        also=("member_down", "member_lagging", "link_slow"),
        of_others=("no_quorum", "node_not_ready"),  # The victim may be their leader.
        causes=("link_lossy",),
    ),
    # Its old connections must time out.
    "readdress": Expected((), from_s=0.0, also=_COMES_AND_GOES, of_others=_EITHER_END),
    "long-outage": Expected(("member_down",), of_others=("no_quorum",), has_majority=False),
    "slow-disk": Expected(("disk_slow",), from_s=8.0),
    "slow-disks": Expected(("disk_slow",), from_s=8.0, has_majority=False),
    "slow-member": _SLOW_DISK,
    "hung-disk": _SLOW_DISK,
    "unsteady-disk": _SLOW_DISK,
    "starve-node": _STARVED,
    "starve-raft": _STARVED,
    "stutter": Expected((), from_s=6.0, also=_STARVED.codes),  # It may keep up with a light load.
    "lag": _SLOW_LINK,
    "narrow": _SLOW_LINK,
    "disk": _DOWN,  # A member exits when a write fails.
    "corrupt": _REBUILT,
    "stale-disk": _REBUILT,
    "disk-full": Expected(("disk_full",), from_s=8.0, also=("member_down",), causes=("disk_full",)),
    "clock": Expected(("clock_skew",), from_s=10.0),
    "freeze": Expected(("clock_skew",), from_s=10.0),
    "strobe": Expected((), from_s=6.0, also=("clock_skew",)),
    "clock-step": Expected(("clock_jump",), from_s=8.0),
    "destination-down": Expected(("destination_unavailable",), has_majority=False),
    "no-egress": Expected(("target_unreachable",)),
    "pause-cluster": Expected(("cluster_paused",), from_s=4.0, has_majority=False),
    "wipe": Expected((), from_s=0.0, also=(*_COMES_AND_GOES, *_EITHER_END, "archive_files_missing")),
    "block-log": Expected(("log_blocked",), from_s=14.0),
    "dns-down": Expected(("dns_unavailable",)),
    "freeze-raft": Expected(("member_down",), from_s=11.0, until_s=19.0),
    "s3-down": Expected(("s3_unavailable",), from_s=28.0),
    **dict.fromkeys(("kill-worker", "pause-worker", "partition-worker", "worker"), _WORKER_DOWN),
    **dict.fromkeys(("learner", "members", "slow-targets"), _MEMBERS_HEALTHY),
    **dict.fromkeys(("leave", "restart", "long-restart", "rolling", "upgrade", "defrag", "damage"), _INSTANT),
    **dict.fromkeys(("transfer", "rotate-secret", "revoke-token", "kill-supervisor"), _INSTANT),
    **dict.fromkeys(("target", "echo", "old-socket", "reset-storm"), _INSTANT),
    **dict.fromkeys(("kill-all", "kill-chain", "wipe-chain", "swizzle", "lose-majority", "power-cut"), _INSTANT_OUTAGE),
}
"""Every kind of fault of the simulator and of the live harness."""
OF_CLUSTER = ("cluster_paused", "clock_jump", "destination_unavailable")
"""The expected findings that name no node."""
OF_VICTIM = (*_EITHER_END, "node_not_ready", "runs_held", "archive_files_missing", "archive_failed")
OF_WORK = ("quorum_at_risk", "runs_unplaceable", "tick_overdue", "cluster_behind", "started_late", "jobs_late")
"""The symptoms that any fault may have, beneath its cause. The first kind names a victim, and the second no node."""
LINGERING = ("outage", "cluster_behind", "started_late", "node_stalled", "run_logs_lost")
"""Findings that describe the last minutes."""


def single_faults(history: History) -> list[Fault]:
    return [fault for fault in history.faults if fault.is_single]


def findings_name_the_fault(history: History) -> Iterator[Violation]:
    """Check that every healthy member reports the cause and the node of a fault, and nothing else but its symptoms."""
    for fault in single_faults(history):
        if problem := next(_misdiagnoses(history, fault), None):
            yield Violation("diagnosis", f"during {fault.description}, {problem}")


def _misdiagnoses(history: History, fault: Fault) -> Iterator[str]:
    expected, members = EXPECTED[fault.kind], _members(history)
    victims = members.intersection(fault.description.split()[1].split("+"))
    named: list[str | None] = [*victims] or [None]
    required = {(code, None if code in OF_CLUSTER else node) for code in expected.codes for node in named}
    if fault.kind == "members" and len(members - victims) == 2:
        required.add(("quorum_at_risk", None))  # The two members that remain need each other.
    true = required | {*product(expected.also, [*victims, None]), *product(expected.of_others, members)}
    symptoms: set[Seen] = {*product(OF_VICTIM, victims), *product(OF_WORK, [None])}
    unrelated = _unrelated(history, fault)
    until_s = min(fault.at_s + expected.until_s, fault.healing_s or fault.until_s or inf)
    from_s = min(expected.from_s, SHOWN_S) + (until_s if expected.from_s < 0 else fault.at_s)
    claims = (one for one in history.truth if isinstance(one, Claimed) and fault.at_s <= one.at_s < until_s)
    if fault.kind == "no-egress" and not any(claim.node in victims for claim in claims):
        required = set()  # Only a call can show it, and none of the few steady jobs is in the victim's buckets.
    reports = [report for report in history.health_reports if from_s <= report.at_s < until_s]
    for member in sorted(members - victims or members):
        verdicts = [report for report in reports if member in report.findings]
        if not verdicts and expected.until_s:
            yield f"{member} gave no verdict"
        for report in verdicts:
            found, when = set(report.findings[member]) - unrelated, f"at {report.at_s:.1f} s"
            causes = found - set(report.consequences.get(member, ()))
            if missing := required - found:
                yield f"{member} did not report {_listed(missing)} {when}, but {_listed(found)}"
            # A healthy leader that loses its majority cannot finish the archive file that it was writing.
            of_lost_quorum = {("archive_failed", node) for code, node in found if code == "no_quorum"}
            if wrong := found - true - symptoms - of_lost_quorum:
                yield f"{member} wrongly reported {_listed(wrong)} {when}"
            if required and not causes:
                yield f"{member} reported no root cause {when}"
            if extra := _extra_causes(causes, true, expected):
                yield f"{member} reported {_listed(extra)} as a root cause {when}, among {_listed(causes)}"


def _unrelated(history: History, fault: Fault) -> set[Seen]:
    """Return the findings that the fault did not cause: small disks, and what lingered from an earlier fault."""
    before = [report for report in history.health_reports if report.at_s < fault.at_s][-1:]
    lingering = {one for report in before for one in _problems(report, ()) if one[0] in LINGERING}
    return lingering | {("disk_low", node) for node in history.small_disks}


def _extra_causes(causes: set[Seen], true: set[Seen], expected: Expected) -> set[Seen]:
    """Return the root causes that are only symptoms of the fault, or that share their node with another."""
    allowed = {(code, node) for code, node in true if not expected.causes or code in expected.causes}
    per_node = Counter(node for _, node in causes)
    return (causes - allowed) or {(code, node) for code, node in causes if node and per_node[node] > 1}


def findings_clear(history: History) -> Iterator[Violation]:
    """Check that every member reports a healthy cluster again after a fault has been healed."""
    faults, members = single_faults(history), _members(history)
    for count, fault in enumerate(faults, 1):
        healed_s, allowed_s = fault.until_s or inf, clear_s(faults[:count])
        reports = [report for report in history.health_reports if healed_s <= report.at_s <= healed_s + allowed_s]
        if not any(is_clear(report, members, history.small_disks) for report in reports):
            left = {one for report in reports[-1:] for found in report.findings.values() for one in found}
            message = f"not every member was healthy {allowed_s:g} s after {fault.description}: {_listed(left)}"
            yield Violation("diagnosis", message)
    for report in history.health_reports if faults else ():
        left = _problems(report, history.small_disks)
        since_s = report.at_s - LINGERS_S - CLEAR_S
        if left and since_s > faults[0].at_s and not has_fault(history, since_s, report.at_s):
            yield Violation("diagnosis", f"{_listed(left)} remained at {report.at_s:.1f} s, long after any fault")


def clear_s(faults: Sequence[Fault]) -> float:
    """Return the time that the last fault's findings have to clear. Each relapse doubles a member's recovery."""
    keep_up_s, recovered_s = float(KEEP_UP_S), -inf
    lags = (one for one in faults[:-1] if one.node == faults[-1].node and "member_lagging" in EXPECTED[one.kind].codes)
    for fault in (*lags, faults[-1]):
        keep_up_s = min(2 * keep_up_s, KEEP_UP_S_MAX) if fault.at_s < recovered_s + RELAPSE_S else KEEP_UP_S
        recovered_s = (fault.until_s or inf) + REMEMBERED_S + keep_up_s
    return REMEMBERED_S + keep_up_s


def is_clear(report: HealthReport, members: Collection[str], small_disks: Collection[str] = ()) -> bool:
    codes = {code for code, _ in _problems(report, small_disks)}
    return len(report.findings) == len(members) and codes.issubset(LINGERING)


def _problems(report: HealthReport, small_disks: Collection[str]) -> set[Seen]:
    """Return the findings of all members, except that a small disk of the harness has little space."""
    return {one for found in report.findings.values() for one in found} - {("disk_low", node) for node in small_disks}


def _members(history: History) -> set[str]:
    return {member for report in history.health_reports for member in report.findings}


def _listed(findings: Collection[Seen]) -> str:
    return ", ".join(sorted(f"{code} of {node}" if node else code for code, node in findings)) or "nothing"


def one_fault_delays_no_tick(history: History) -> Iterator[Violation]:
    """Check that every tick reaches its target within 15 s while a majority is healthy."""
    for fault in single_faults(history):
        delays_s = tick_delays_s(history, fault) if EXPECTED[fault.kind].has_majority else []
        if late := sum(delay_s > TICK_DELAY_S_MAX for delay_s in delays_s):
            message = f"{fault.description} delayed {late} of {len(delays_s)} ticks by up to {max(delays_s):.1f} s"
            yield Violation("start-delay", message)


def tick_delays_s(history: History, fault: Fault) -> list[float]:
    """Return the delay of each tick that was due during the fault. One without a call waited until the run's end."""
    first_s = {call.run_id: call.at_s for call in reversed(history.calls)}
    delays_s = []
    for create in acknowledged(history, "create"):
        if create.definition is None:  # A nemesis created the job, and checks it.
            continue
        from_ms, until_ms = map(history.wall_ms, (max(fault.at_s, create.ended_s), fault.until_s or history.end_s))
        for due_ms in ticks_of([str(create.definition.schedule)], "UTC", from_ms, until_ms):
            called_s = first_s.get(f"{due_ms:012x}-{create.subject}", history.end_s)
            delays_s.append((history.wall_ms(called_s) - due_ms) / 1000)
    return delays_s
