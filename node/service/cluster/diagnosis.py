"""The diagnosis service: the one verdict on the cluster's health. See "Diagnosis" in node/DESIGN.md."""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import chain, groupby, islice

from executor.base import watchdog
from node.cron.zones import updated_tzdata_version
from node.explain import member
from node.explain.causes import by_cause
from node.explain.cluster import check_cluster
from node.explain.workload import check_application, check_outage, check_tick, check_workload
from node.interface.cluster import ArchiveStatus
from node.interface.explanations import Finding, Verdict, warning
from node.policy.pending_reasons import obstacles_in
from node.runlogs.store import RunLogs
from node.service.cluster.service import Cluster
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import in_turns
from node.service.overview import recent_failures
from node.session.clock_skew import ClockSkews
from node.session.conditions import Conditions
from node.session.quorum_probe import QuorumProbe
from node.telemetry.applications import application_loads
from node.telemetry.metrics import OVERDUE_AFTER_MS, findings_text
from raftlog.base.errors import LogError
from statemachine.model.records import Job
from statemachine.queries.due_index import DueTick
from statemachine.queries.read_view import ReadView

CONFIRM_TIMEOUT_S = 0.5
MEASURE_EVERY_S = 60
"""Interval between the costly measurements, which read every table's size and a file."""
ALIKE_MAX = 5
"""Findings with the same code, node and team. One team cannot flood the list."""
SWEEP_ROWS_MAX = 10_000


class _Sweep[Row: (Job, DueTick)]:
    """A search for one finding per team in a table that has no index by team.

    Each step continues where the last one ended, so the many rows of one team cannot hide those of another.
    """

    def __init__(self) -> None:
        self._last: Row | None = None
        self._found: list[Row] = []

    async def step(
        self, rows_from: Callable[[Row | None], Iterator[Row]], check: Callable[[Row], Finding | None]
    ) -> list[Finding]:
        """Check the next rows, and again those that had a finding."""
        rows = chain(rows_from(self._last), rows_from(None) if self._last else ())
        found: dict[str, tuple[Row, Finding]] = {}
        last = None
        async for count, row in in_turns(enumerate(chain(islice(rows, SWEEP_ROWS_MAX), self._found), 1)):
            last = row if count == SWEEP_ROWS_MAX else last
            if row.team not in found and (finding := check(row)):
                found[row.team] = row, finding
        self._last, self._found = last, [row for row, _ in found.values()]
        return [finding for _, finding in found.values()]


class Diagnosis(BaseService):
    """The cluster's findings. `conditions` takes further checks of this member."""

    def __init__(
        self,
        deps: Dependencies,
        *,
        cluster: Cluster,
        conditions: Conditions,
        probe: QuorumProbe,
        skews: ClockSkews,
        logs: RunLogs,
        archive_status: Callable[[], ArchiveStatus],
        executors_down: Mapping[str, str],
    ) -> None:
        super().__init__(deps)
        self.conditions = conditions
        self._cluster, self._probe, self._skews = cluster, probe, skews
        self._archive_status, self._executors_down = archive_status, executors_down
        self._measure = lru_cache(1)(lambda period: (deps.reads.reader.space(), updated_tzdata_version()))
        self._ticks, self._failures = _Sweep[DueTick](), _Sweep[Job]()
        node = deps.identity.node
        conditions.add(self._check_member)
        lost = warning("run_logs_lost", f"Node {node} recently failed to write run logs.", "Check its disk.", node)
        conditions.add_counter(lambda: logs.stats.lost, lost)
        message, remedy = f"A request or job recently stalled {node}.", "See docs/runbooks/quarantine.md#stalls."
        conditions.add_counter(watchdog.stall_count, warning("node_stalled", message, remedy, node))

    async def get(self, *, teams: Sequence[str] = ()) -> Verdict:
        """Return the findings about the members, and about the jobs of some teams or of all. No quorum is needed."""
        if not self._probe.is_current:
            with suppress(LogError, TimeoutError):  # The quorum may have returned since the last probe.
                async with asyncio.timeout(CONFIRM_TIMEOUT_S):  # A slow disk would extend the barrier's own.
                    await self._probe.barrier(CONFIRM_TIMEOUT_S)
        cluster = await self._cluster.status(consistency="local")
        clocks_ms = {node: reading.wall_ms for node, reading in self._skews.readings().items()}
        found = list(check_cluster(cluster, self.conditions.reports(), clocks_ms))
        if quorum := cluster.quorum and self._probe.is_current:  # On a stale replica, all work would look overdue.
            async with self._reads.scan_at(0) as (view, _):
                now_ms = self._clock.wall_ms()
                for team in teams or (None,):
                    found += check_workload(view, cluster, team, now_ms)
                    async for load in in_turns(() if cluster.pause else application_loads(view, team, now_ms)):
                        found += check_application(load)
                swept = await self._failures.step(
                    lambda job: view.jobs_with_notification_failures(job.job_id if job else ""),
                    partial(_check_notifications, view, now_ms),
                )
                if not cluster.pause:
                    swept += await self._ticks.step(
                        lambda tick: view.due_until(now_ms - OVERDUE_AFTER_MS, after=tick[:3] if tick else None),
                        partial(check_tick, view, obstacles_in(view)),
                    )
                found += (one for one in swept if not teams or one.team in (None, *teams))
                found += list(check_outage(view, found, now_ms))
        alike = groupby(sorted(dict.fromkeys(found), key=_kind), _kind)
        findings = by_cause(finding for _, group in alike for finding in islice(group, ALIKE_MAX))
        return Verdict(node=cluster.node, cluster_id=cluster.cluster_id, quorum=quorum, findings=findings)

    async def metrics_text(self) -> bytes:
        """Return the findings in Prometheus text format."""
        return findings_text((await self.get()).findings)

    def _check_member(self) -> Iterator[Finding]:
        status, reader = self._deps.log.status, self._reads.reader
        space, tzdata = self._measure(self._clock.monotonic() // MEASURE_EVERY_S)
        yield from member.check_raft(
            status, self._probe, self._cluster.ready(), is_starting=self.conditions.is_starting()
        )
        yield from member.check_storage(status, space, self._archive_status())
        with reader.read_view() as view:
            backups, missing = view.backup_status(), self._deps.keys.missing(view.secrets_by_key())
        secrets = sum(missing.values()) if self._probe.is_current else 0
        yield from member.check_installation(status.node, secrets, self._executors_down, tzdata)
        if self._deps.backup_interval_s and self._probe.is_current:
            yield from member.check_backups(backups, self._deps.backup_interval_s, self._clock.wall_ms())


def _check_notifications(view: ReadView, now_ms: int, seen: Job) -> Finding | None:
    if (job := view.job(seen.job_id)) is None or not (failures := recent_failures(view, job, now_ms)):
        return None
    message = f"A notification of {job.team}/{job.name} was not delivered: {failures[0].error}."
    remedy = "`horae job show` names the destination. Correct it, and try it with `horae notify test`."
    return warning("notification_failed", message, remedy, team=job.team)


def _kind(finding: Finding) -> tuple[bool, str, str, str]:
    return finding.severity != "error", finding.team or "", finding.code, finding.node or ""
