"""Findings about the links between the members, from what each member has measured at its own end."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from node.interface.explanations import Finding, FindingKey, warning
from node.session.heartbeats import Report

LINKS_LISTED_MAX = 6
LOSS_REMEDY = "Check the network between these machines: interface errors, firewalls and saturated links."

Link = tuple[str, str]
"""The member that sends, and the member that receives."""


def lossy_links(reports: Mapping[str, Report]) -> dict[Link, float]:
    """Return the part of the packets that each lossy link loses."""
    return {(node, peer): loss for node, report in reports.items() for peer, loss in report.losses.items()}


def check_links(losses: Mapping[Link, float]) -> Iterator[Finding]:
    """Yield one finding for all lossy links. It names a node only if that is the one end that they all share."""
    if not losses:
        return
    links = sorted(losses)
    shared = set(links[0]).intersection(*links)
    node = shared.pop() if len(shared) == 1 else None
    listed = ", ".join(f"{losses[link]:.0%} from {link[0]} to {link[1]}" for link in links[:LINKS_LISTED_MAX])
    rest = f" and on {len(links) - LINKS_LISTED_MAX} more" if len(links) > LINKS_LISTED_MAX else ""
    subject = f"The links of {node}" if node else "Links between the members"
    yield warning("link_lossy", f"{subject} lose packets: {listed}{rest}.", LOSS_REMEDY, node)


def one_per_node(findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the findings, with what several members say about reaching one node joined into one."""
    joined: dict[FindingKey, Finding] = {}
    for finding in findings:
        if not finding.code.endswith("_unreachable"):
            yield finding
        elif first := joined.get(finding.key):
            joined[finding.key] = replace(first, message=f"{first.message} {finding.message}")
        else:
            joined[finding.key] = finding
    yield from joined.values()


def other_end(reports: Mapping[str, Report], reporter: str, peer: str | None) -> FindingKey | None:
    """Return the peer's finding that it cannot connect to `reporter` either. Both are about one broken link."""
    rows = reports[peer].findings if peer and peer in reports else []
    is_mutual = any((code, node) == ("peer_unreachable", reporter) for code, _, node, *_ in rows)
    return FindingKey(code="peer_unreachable", node=reporter) if is_mutual else None
