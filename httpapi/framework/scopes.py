"""Team isolation: the scopes that routes declare, the checks that handlers call, and the redacted cluster status."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

from httpapi.formats import render
from httpapi.formats.problem import Forbidden
from node.interface.access import CALLER, Caller
from node.interface.cluster import ClusterView
from node.interface.errors import Malformed, NotFound
from node.interface.explanations import Verdict
from node.interface.jobs import JobName, JobRef
from node.interface.paging import LIST_LIMIT_DEFAULT, Consistency, Page, PageOptions
from node.service.scheduler import Scheduler
from statemachine.model.job_spec import DEFAULT_TEAM
from statemachine.model.records import ALL_TEAMS

Arguments = Mapping[str, Any]
Scope = Callable[[Scheduler, Arguments], Awaitable[None]]
"""A check of a handler's arguments that raises NotFound or Forbidden."""

PAGE_TEAMS_MAX = 16
"""Teams that one page of `list_by_team` reads."""

TEAM_FIELDS = frozenset((
    "cluster_id", "node", "leader", "term", "applied_index", "quorum", "stale_s", "requires_tokens", "cluster_version",
    "tzdata", "tzdata_after_restart", "pause", "alarms", "nodes", "workers", "clock_jump", "unreachable",
    "cluster_version_held_by",
))  # fmt: skip
TEAM_NODE_FIELDS = frozenset((
    "node", "http", "raft", "role", "live", "reachable", "buckets", "running", "claims", "slots", "kind_slots", "tags",
    "applied_index", "skew_s", "draining", "disk_low", "digest_matches", "digest_index", "scrubbed_at", "version",
    "cluster_version_min", "cluster_version_max", "slow_commit_s", "timeout_scale",
))  # fmt: skip
"""The fields that a team token sees. The others are null, so that a new field is hidden until it is listed here."""
TEAM_FINDINGS = frozenset((
    "no_quorum", "quorum_at_risk", "node_draining", "runs_held", "workers_unavailable", "clock_skew", "clock_jump",
    "disk_full", "disk_slow", "rebuilding", "corruption_alarm", "upgrade_unfinished", "cluster_paused", "tick_overdue",
    "outage", "data_missing", "cluster_starting", "cluster_behind",
))  # fmt: skip
"""The findings whose text a team token sees, besides its own. Others may quote a path, an address or another team."""


# --- Scopes


async def job(api: Scheduler, arguments: Arguments) -> None:
    """Require that the job in the path belongs to the caller's team."""
    await check_job(api, arguments["job_id"])


async def run(api: Scheduler, arguments: Arguments) -> None:
    """Require that the run in the path belongs to the caller's team."""
    run_id = arguments["run_id"]
    try:
        # A run's team never changes, so a local read is enough. Logs must stay readable without a quorum.
        found, _ = await api.runs.get(run_id, consistency="local")
    except NotFound:
        found, _ = await api.runs.get(run_id)
    check_owner(found.team, "run", run_id)


async def backfill(api: Scheduler, arguments: Arguments) -> None:
    """Require that the backfill in the path belongs to the caller's team."""
    view = await api.backfills.get(arguments["backfill_id"])
    check_owner(view.backfill.team, "backfill", arguments["backfill_id"])


async def team(api: Scheduler, arguments: Arguments) -> None:
    """Require that the team in the path is the caller's team."""
    check_owner(arguments["team"], "team", arguments["team"])


async def body_team(api: Scheduler, arguments: Arguments) -> None:
    """Require that the body's `team` field is the caller's team."""
    check_team(arguments["body"].team)


async def all_teams(api: Scheduler, arguments: Arguments) -> None:
    """Reject every token that is limited to a team."""
    raise Forbidden("This operation requires a token or role that is not limited to a team.")


async def shared(api: Scheduler, arguments: Arguments) -> None:
    """Allow every team: the route exposes no team's data."""


async def in_handler(api: Scheduler, arguments: Arguments) -> None:
    """Leave the check to the handler, which must call one of the functions below.

    For lists, batches and streams, and for reads that would otherwise fetch the resource twice.
    """


# --- Checks for handlers. They accept everything from a caller that is not limited to a team.


def caller_team() -> str | None:
    """Return the team that the caller is limited to, if any. For a caller with several teams, it is one of them."""
    caller = CALLER.get()
    return None if caller is None else caller.team


def may_access(team: str | None) -> bool:
    """Return whether the caller has the route's role in a team. None means all teams."""
    caller = CALLER.get()
    return caller is None or caller.team in (None, team) or team in caller.teams


def default_team() -> str:
    """Return the team of an object that names none. Raise Forbidden, or Malformed if the caller has to choose."""
    caller = CALLER.get()
    if caller is None or not caller.roles:
        return (caller and caller.team) or DEFAULT_TEAM
    # The choice must not depend on the route's role, or a read and a write of one name could address two objects.
    if caller.default_team is None and caller.team is not None:
        message = f"you are in several teams ({caller.describe_roles()}); choose one with team (--team)"
        raise Malformed.of_field("team", message)
    check_team(team := caller.default_team or DEFAULT_TEAM)
    return team


def check_owner(owner: str, kind: str, name: str) -> None:
    """Raise NotFound if the caller may not see resources of the team `owner`, or Forbidden if its role is too low."""
    if (caller := CALLER.get()) is not None and caller.team is not None and not may_access(owner):
        is_visible = owner in caller.roles or ALL_TEAMS in caller.roles
        raise _forbidden(caller, owner) if is_visible else NotFound.of(kind, name)


def check_team(requested: str | None) -> None:
    """Raise Forbidden if the caller may not act for the requested team. None means all teams."""
    if (caller := CALLER.get()) is not None and caller.team is not None and not may_access(requested):
        raise _forbidden(caller, requested)


def _forbidden(caller: Caller, requested: str | None) -> Forbidden:
    own, other = caller.team, requested or "all teams"
    if caller.roles:
        return Forbidden(f"{caller.name} may not do this in {other}, with the role {caller.describe_roles()}.")
    return Forbidden(f"The token is for team {own}, not {other}. Set team to {own} (--team {own}).")


def team_filter(requested: str | None) -> str | None:
    """Return the requested team, or else None for all teams or the caller's default. Raise like `default_team`."""
    if requested is None:
        return caller_team() and default_team()
    check_team(requested)
    return requested


def one_team(requested: str | None) -> str:
    """Return the requested team, or else the default. Raise like `default_team`."""
    if requested is None:
        return default_team()
    check_team(requested)
    return requested


async def list_by_team[AnyPage: Page[Any]](
    fetch: Callable[..., Awaitable[AnyPage]], requested: str | None, page: PageOptions
) -> AnyPage:
    """Return `fetch(team=team_filter(requested), **page)`. A caller with several teams gets one team after another."""
    caller = CALLER.get()
    if requested is not None or caller is None or caller.team is None or not caller.roles or caller.default_team:
        return await fetch(team=team_filter(requested), **page)
    first, _, cursor = (page.get("cursor") or caller.teams[0]).partition("~")
    if first not in caller.teams:
        raise Malformed.of_field("cursor", "is not the next_cursor of this list; start again without it")
    remaining, limit = list(caller.teams[caller.teams.index(first) :]), page.get("limit", LIST_LIMIT_DEFAULT)
    items: list[Any] = []
    for _ in range(PAGE_TEAMS_MAX):
        found = await fetch(team=remaining[0], **{**page, "cursor": cursor or None, "limit": limit - len(items)})
        items += found.items
        if not (cursor := found.next_cursor or ""):
            remaining.pop(0)
        if cursor or not remaining or len(items) >= limit:
            break
    return replace(found, items=items, next_cursor=f"{remaining[0]}~{cursor}" if remaining else None)


async def check_job(api: Scheduler, job_id: JobRef) -> None:
    """Raise NotFound unless the job exists and belongs to the caller's team. For a name, check only the team."""
    if isinstance(job_id, JobName):
        check_team(job_id.team)
    elif caller_team() is not None:
        view, _ = await api.jobs.get(job_id)
        check_owner(view.job.team, "job", job_id)


async def check_job_history(api: Scheduler, job_id: str, consistency: Consistency = "linearizable") -> None:
    """Like `check_job`, but also accept a deleted job whose latest run belongs to the caller's team."""
    if caller_team() is None:
        return
    try:
        owner = (await api.jobs.get(job_id, consistency=consistency))[0].job.team
    except NotFound:
        latest = (await api.runs.list(job_id, limit=1, consistency=consistency)).items
        owner = latest[0].team if latest else ""
    check_owner(owner, "job", job_id)


def visible_status(view: ClusterView) -> dict[str, Any]:
    """Render the cluster status for the current caller."""
    body, caller, team = render.cluster(view), CALLER.get(), caller_team()
    if team is not None or (caller is not None and not caller.may("admin")):
        # A reason quotes a damaged key, which may hold bytes of any record, including tokens and the audit log.
        body["alarms"] = [alarm | {"reason": None} for alarm in body["alarms"]]
    if team is None:
        return body
    body["unreachable"] = [item for item in body["unreachable"] if may_access(item["team"])]
    return _only(TEAM_FIELDS, body) | {"nodes": [_only(TEAM_NODE_FIELDS, node) for node in body["nodes"]]}


def visible_verdict(verdict: Verdict) -> dict[str, Any]:
    """Render the findings for the current caller. They must already be limited to the caller's team."""
    body = render.verdict(verdict)
    for one in body["findings"]:
        if caller_team() is not None and one["team"] is None and one["code"] not in TEAM_FINDINGS:
            subject = f"Node {one['node']}" if one["node"] else "The cluster"
            one["message"] = f"{subject} has a problem: {one['code'].replace('_', ' ')}."
            one["remedy"] = None if one["caused_by"] else "Tell the cluster's operators, who can see the details."
    return body


def _only(names: frozenset[str], body: dict[str, Any]) -> dict[str, Any]:
    return {name: value if name in names else None for name, value in body.items()}
