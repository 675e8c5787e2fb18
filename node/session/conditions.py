"""Exchange the findings that only one member can make, such as the expiry of its certificate.

They travel in heartbeats, which need neither a quorum nor a disk write. A member also repeats what it has heard at
first hand, so that two members without a connection reach the same verdict.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice

from node.base.context import NodeContext, NodePart
from node.base.tasks import until_next
from node.interface.explanations import Finding
from node.session.heartbeats import Heartbeat, Heartbeats, Report
from raftlog.base.errors import LogError

REPORT_EVERY_S = 2.0
REPORT_WHILE_STARTING_S = 0.5
"""The interval while a member starts. Until its first report arrives, the others take it to be down."""
REPORT_KEPT_S = 7.0
COUNTED_S = 900.0
"""Time for which the rise of a counter stays a finding."""
FINDINGS_MAX = 50
MESSAGE_LENGTH_MAX = 600


class Conditions(NodePart):
    """The local findings of this member and of the others."""

    def __init__(self, context: NodeContext, heartbeats: Heartbeats, is_starting: Callable[[], bool]) -> None:
        super().__init__(context)
        self._heartbeats = heartbeats
        self.is_starting = is_starting
        self._checks: list[Callable[[], Iterable[Finding]]] = []
        self._heard: dict[str, tuple[float, dict[str, Report]]] = {}
        self.settings: dict[str, str] = {}
        """Settings that must be equal on all members and that no session records, by flag. Omit the unset ones."""

    def add(self, check: Callable[[], Iterable[Finding]]) -> None:
        """Add a source of findings. It is called every few seconds, and must not block."""
        self._checks.append(check)

    def add_counter(self, read: Callable[[], int], finding: Finding) -> None:
        """Report `finding` for COUNTED_S after each rise of a counter."""
        last, until_s = read(), float("-inf")

        def check() -> list[Finding]:
            nonlocal last, until_s
            if (count := read()) > last:
                last, until_s = count, self._clock.monotonic() + COUNTED_S
            return [finding] if self._clock.monotonic() < until_s else []

        self.add(check)

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        if heartbeat.reports and heartbeat.sender != self._config.node:
            self._heard[heartbeat.sender] = self._clock.monotonic(), heartbeat.reports

    def reports(self, *, relayed: bool = True) -> dict[str, Report]:
        """Return the current reports by member. A member that has nothing to report, or is silent, has none."""
        cutoff_s = self._clock.monotonic() - REPORT_KEPT_S
        heard = {sender: reports for sender, (at_s, reports) in self._heard.items() if at_s > cutoff_s}
        found = {node: report for reports in heard.values() for node, report in reports.items() if relayed}
        found |= {sender: reports[sender] for sender, reports in heard.items()}
        own = islice((finding for check in self._checks for finding in check()), FINDINGS_MAX)
        rows = [(one.code, one.severity, one.node, one.message[:MESSAGE_LENGTH_MAX], one.remedy) for one in own]
        status = self._log.status
        found[self._config.node] = Report(
            findings=rows,
            settings=self.settings,
            losses={peer: link.loss for peer, link in status.links.items() if link.loss},
            is_starting=self.is_starting(),
            is_empty=status.is_empty,
            finds_no_data=status.finds_no_data,
            members=status.members if status.cluster_id and status.joined and not status.quorum else (),
        )
        return {node: report for node, report in sorted(found.items()) if report != Report()}

    async def run(self) -> None:
        """Send the reports while there are any, and once more to clear them."""
        reports: dict[str, Report] = {}
        while True:
            await asyncio.sleep(until_next(REPORT_WHILE_STARTING_S if self.is_starting() else REPORT_EVERY_S))
            previous, reports = reports, self.reports(relayed=False)
            if reports or previous:
                with suppress(LogError):
                    await self._heartbeats.send_reports({self._config.node: Report()} | reports, REPORT_EVERY_S / 2)
