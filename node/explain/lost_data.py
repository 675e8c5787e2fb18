"""The finding that too few members have the cluster's data, from what each of them says about its own store."""

from collections.abc import Iterator, Mapping, Sequence

from node.base.wording import listed
from node.interface.explanations import Finding, error
lazy from node.session.heartbeats import Report  # `horae doctor` uses this module, and must start quickly.

MOUNT_REMEDY = "Check that the disks of the empty data directories are mounted."
RECOVER_REMEDY = f"{MOUNT_REMEDY} If their data is lost, keep all that remains and follow docs/runbooks/recover.md."
RESTORE_REMEDY = (
    f"{MOUNT_REMEDY} If no member has the data, restore a backup (docs/runbooks/backup.md). Only a cluster that was "
    "never founded needs --bootstrap."
)


def check_data(reports: Mapping[str, Report]) -> Iterator[Finding]:
    """Yield a finding if a cluster without a quorum cannot regain one, because too many of its members are empty."""
    members = {member for report in reports.values() for member in report.members}
    empty = sorted(node for node, report in reports.items() if report.is_empty and node in members)
    if empty and 2 * len(empty) >= len(members):
        holders = sorted(node for node, report in reports.items() if report.members)
        lost = f"{listed(empty)} have lost their data" if empty[1:] else f"{empty[0]} has lost its data"
        kept = f"{listed(holders)} {'have' if holders[1:] else 'has'} it"
        # A silent member may have the data too.
        only = "Only" if members <= {*empty, *holders} else "Of the nodes that answer, only"
        yield error("data_missing", f"{'Nodes' if empty[1:] else 'Node'} {lost}. {only} {kept}.", RECOVER_REMEDY)
    elif reports and all(report.finds_no_data for report in reports.values()):
        yield no_data(sorted(reports))


def no_data(nodes: Sequence[str]) -> Finding:
    """Return the finding for empty nodes that have met no node with data. `nodes` are names or addresses."""
    message = f"No member that answers has any data. The data directory is empty on {listed(nodes)}."
    return error("data_missing", message, RESTORE_REMEDY)
