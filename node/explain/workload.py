"""Findings about work that does not start. They come from counters and bounded reads, never from a scan of the jobs.

A problem with a team's own targets or workers is only a warning, so that it does not page the operators.
"""

from collections.abc import Iterable, Iterator

from node.base.clock import rfc3339
from node.base.wording import plural
from node.interface.cluster import ClusterView
from node.interface.explanations import Finding, error, warning
from node.policy.calendar_warnings import calendar_ended
from node.policy.pending_reasons import (
    DESTINATIONS_READ_MAX,
    describe_destination,
    unavailable_destinations,
    unplaceable,
)
from node.telemetry.applications import Load
from node.telemetry.metrics import OVERDUE_AFTER_MS
from statemachine.dispatch.obstacles import Obstacles
from statemachine.history.activity import LAST_HOUR, percentile_ms
from statemachine.model.records import Run, RunState, WaitsFor
from statemachine.queries.due_index import DueTick
from statemachine.queries.read_view import ReadView

TASK_WAIT_MAX_S = 300
TEAM_CAUSES = ("team_quota", "no_matching_node", "target_type_disabled", "slow_target")
"""Obstacles that a team can meet on an idle cluster."""
EXPLAIN_REMEDY = "Run `horae job list --health late` and `horae job explain JOB`."
LATE_REMEDY = "`horae job explain JOB` says what a run waited for. See also docs/concepts/how-it-works.md#overload."
BEHIND_REMEDY = "If it does not catch up, add slots or cores (docs/concepts/how-it-works.md#overload)."
RECENT_MINUTES = 2
"""Minutes whose start delays are checked. The current one may have no results yet."""


def check_workload(view: ReadView, cluster: ClusterView, team: str | None, now_ms: int) -> Iterator[Finding]:
    """Yield the findings about the jobs of one team, or of all."""
    for known in unavailable_destinations(view, team, DESTINATIONS_READ_MAX):
        waiting = plural(known.waiting, "run waits", "runs wait")
        message = f"The {known.name} {describe_destination(known)} for team {known.team}, and {waiting}: {known.error}."
        remedy = "Bring the service back, or correct the jobs' address."
        if known.down_ms is None:
            remedy = "Each of these runs is tried again after its own backoff. `horae job explain JOB` says when."
        yield warning("destination_unavailable", message, remedy, team=known.team)
    remedy = "Check that node's DNS, routes, firewall, proxy and egress rules. Until then, runs go to other nodes."
    for one in cluster.unreachable:
        if team in (None, one.team):
            targets = one.target + (f" and {one.targets - 1} more" if one.targets > 1 else "")
            message = (
                f"Node {one.node} cannot reach {targets} of team {one.team}, but {one.reached_by} can: {one.error}."
            )
            yield warning("target_unreachable", message, remedy, one.node, team=one.team)
    healths = view.job_index().health_counts(team)
    if count := healths["quarantined"]:
        message = f"{plural(count, 'job is', 'jobs are')} quarantined after an internal error."
        yield error("quarantined", message, "See docs/runbooks/quarantine.md.", team=team)
    if team is None and (count := unplaceable(view)):
        remedy = f"Start a node with the required tags or target type, or change the jobs. {EXPLAIN_REMEDY}"
        yield warning("runs_unplaceable", f"No node can run {plural(count, 'queued run')}.", remedy)
    if team is None and (count := view.tick_index().wrong_next_ticks()):
        message = f"The next tick of {plural(count, 'job')} differs from the schedule."
        yield error("wrong_next_tick", message, EXPLAIN_REMEDY)
    if team is None:
        yield from _ended_calendars(view, now_ms)
    if cluster.pause is not None:  # Ticks and runs are meant to wait.
        return
    if (since_ms := view.behind_since_ms()) is not None:
        message = f"The cluster has been behind since {rfc3339(since_ms)}: many jobs wait to be fired or for a slot."
        yield warning("cluster_behind", message, BEHIND_REMEDY)
    if count := healths["late"]:
        yield warning("jobs_late", f"{plural(count, 'job is', 'jobs are')} late.", EXPLAIN_REMEDY, team=team)
    minutes = view.activity(LAST_HOUR, team, now_ms)[-RECENT_MINUTES:]
    delay_ms = max((percentile_ms(one.activity.delays, 50) or 0 for one in minutes if one.activity), default=0)
    if delay_ms > OVERDUE_AFTER_MS:
        message = f"Recent runs waited a median of {delay_ms / 1000:,.0f} s to start."
        yield warning("started_late", message, LATE_REMEDY, team=team)


def _ended_calendars(view: ReadView, now_ms: int) -> Iterator[Finding]:
    """Yield one finding for the calendars that have run out and that a job uses."""
    in_use = (one for one in view.calendars() if any(view.job_index().by_calendar(one.name)))
    ended = list(filter(None, (calendar_ended(one, now_ms) for one in in_use)))
    if ended:
        others = f" So {'has' if len(ended) == 2 else 'have'} {plural(len(ended) - 1, 'other')}." if ended[1:] else ""
        remedy = f"{ended[0].remedy} `horae job list --calendar NAME` shows them."
        yield warning("calendar_ended", ended[0].message + others, remedy)


def check_outage(view: ReadView, found: Iterable[Finding], now_ms: int) -> Iterator[Finding]:
    """Yield the last period without scheduling, if it is long and recent enough to explain late work in `found`."""
    if not any(one.code in ("tick_overdue", "cluster_behind", "started_late") and one.team is None for one in found):
        return
    recent_ms = LAST_HOUR.starts(now_ms)[-RECENT_MINUTES]
    for period in sorted((*view.outages(), *view.cluster_pauses()), key=lambda period: -period.since_ms):
        until_ms = period.until_ms or 0
        if until_ms >= recent_ms and until_ms - period.since_ms > OVERDUE_AFTER_MS:
            state = "unavailable" if period.kind == "outage" else "paused"
            message = f"The cluster was {state} from {rfc3339(period.since_ms)} to {rfc3339(until_ms)}."
            yield warning("outage", message, "The runs of that time start late. This finding ends within two minutes.")
            return


def check_tick(view: ReadView, obstacles: Obstacles, tick: DueTick) -> Finding | None:
    """Return a warning if an overdue tick is deferred behind its team's blocked runs, and otherwise an error."""
    if view.has_parked_runs(tick.job_id) or not view.due_tick(tick.job_id, tick.due_ms):
        return None  # Catch-up waits for the job's own runs, or the tick has been fired.
    overdue = f"more than {OVERDUE_AFTER_MS // 1000} s overdue"
    if not _is_blocked_by_team(view, obstacles, view.last_tick_run(tick.job_id, tick.due_ms)):
        return error("tick_overdue", f"Ticks are {overdue}.", LATE_REMEDY)
    message = f"Ticks of team {tick.team} are {overdue}, because its earlier runs cannot start."
    return warning("tick_overdue", message, EXPLAIN_REMEDY, team=tick.team)


def _is_blocked_by_team(view: ReadView, obstacles: Obstacles, run: Run | None) -> bool:
    if run is None or run.state is not RunState.QUEUED:
        return False
    if run.waits_for is WaitsFor.TASK_WORKER:
        return True
    if not any(session.live for session in view.sessions()):
        return False  # No team's run can start.
    wait = obstacles.of(run, view.team(run.team), view.team_use(run.team), None)
    return wait is not None and wait.cause in TEAM_CAUSES


def check_application(load: Load) -> Iterator[Finding]:
    """Yield a finding if an application's tasks wait for a task worker."""
    name, remedy = f"{load.team}/{load.name}", "Start or add task workers of the application."
    if load.unserved_s * 1000 > OVERDUE_AFTER_MS:
        yield warning(
            "no_task_worker", f"Tasks of {name} wait, and no task worker asks for them.", remedy, team=load.team
        )
    elif load.oldest_s > TASK_WAIT_MAX_S:
        message = f"Tasks of {name} have waited more than {TASK_WAIT_MAX_S} s."
        yield warning("task_workers_busy", message, remedy, team=load.team)
