"""A client that records what an operator would see: each job's health, and each member's findings."""

import asyncio
from collections.abc import Callable
from typing import Any

from chaos.history.events import HealthReport
from chaos.workload.requests import Call, NodeUnreachable, Send
from node.interface.errors import HoraeError
from node.interface.paging import LIST_LIMIT_MAX

POLL_EVERY_S = 2.0
TIMEOUT_S = 3.0


class Observer:
    """A reader of the public API. It runs to the end of the test, because a job may stop after the faults heal."""

    def __init__(self, nodes: tuple[str, ...], send: Send, now: Callable[[], float]) -> None:
        self.reports: list[HealthReport] = []
        self._nodes = nodes
        self._send = send
        self._now = now

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            await asyncio.sleep(POLL_EVERY_S)
            if (report := await self._poll()) is not None:
                self.reports.append(report)

    async def _poll(self) -> HealthReport | None:
        """Ask every node for its verdict, as `horae doctor` does, and the most advanced one for the jobs."""
        at_s = self._now()
        verdicts, responding = await asyncio.gather(
            self._ask_all(lambda scheduler: scheduler.diagnosis.get()),
            self._ask_all(lambda scheduler: scheduler.cluster.status(consistency="local")),
        )
        findings = {node: [(one.code, one.node) for one in verdict.findings] for node, verdict in verdicts.items()}
        consequences = {
            node: [(one.code, one.node) for one in verdict.findings if one.caused_by]
            for node, verdict in verdicts.items()
        }
        usable = {node: status for node, status in responding.items() if node in verdicts and verdicts[node].quorum}
        node = max(usable, key=lambda name: usable[name].applied_index, default=None)
        if node is None or ("cluster_paused", None) in findings[node]:
            return HealthReport(at_s=at_s, findings=findings, consequences=consequences, is_halted=True)
        page = await self._ask(node, lambda scheduler: scheduler.jobs.list(limit=LIST_LIMIT_MAX, consistency="local"))
        if page is None:
            return None
        commits_s = sorted(view.slow_commit_s or 0.0 for view in usable[node].nodes if view.node in responding)
        return HealthReport(
            at_s=at_s,
            findings=findings,
            consequences=consequences,
            health={view.job.job_id: view.health for view in page.items},
            slow_commit_s=max(commits_s[: len(self._nodes) // 2 + 1], default=0.0),
        )

    async def _ask_all(self, call: Call) -> dict[str, Any]:
        answers = await asyncio.gather(*(self._ask(node, call) for node in self._nodes))
        return {node: answer for node, answer in zip(self._nodes, answers, strict=True) if answer}

    async def _ask(self, node: str, call: Call) -> Any:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await self._send(node, call)
        except TimeoutError, NodeUnreachable, HoraeError:
            return None
