"""Shell completion of names and IDs, fetched from the cluster."""

import re
from collections.abc import Awaitable, Callable
lazy import asyncio

import click
from click.shell_completion import CompletionItem

from horae.cli.support.contexts import contexts_path, read_contexts
lazy from horae.cli.support.api import connect
lazy from horae.cli.support.connection import current_tls, current_token
lazy from horae_sdk import AsyncClient, ClientError
lazy from horae_sdk.models import RunResponse

COMPLETION_TIMEOUT_S = 1.5
"""Completion gives up after this time so that it never blocks the shell."""
CANDIDATES_MAX = 100
RECENT_JOBS_MAX = 8
"""Number of jobs whose recent runs are suggested."""
_SHELL_WORD = re.compile(r"\w[\w.:/@+=-]*")
"""Bash inserts a candidate unquoted, and any team can name a job `--all` or `x;reboot`."""

Candidates = list[CompletionItem]
Fetch = Callable[["AsyncClient", str | None, str], Awaitable[Candidates]]


def _completer(fetch: Fetch) -> Callable[[click.Context, click.Parameter, str], Candidates]:
    """Turn `fetch(client, team, prefix)` into a click completion callback that returns nothing on error or timeout."""

    def complete(context: click.Context, parameter: click.Parameter, prefix: str) -> Candidates:
        async def request() -> Candidates:
            server, (token, _) = context.params.get("server") or "", current_token()
            async with connect(server, token, current_tls()) as client, asyncio.timeout(COMPLETION_TIMEOUT_S):
                return await fetch(client, context.params.get("team"), prefix)

        try:
            items = asyncio.run(request())
        except ClientError, click.UsageError, TimeoutError, OSError:
            return []
        matching = {str(item.value): item for item in items if str(item.value).startswith(prefix)}
        return [item for value, item in matching.items() if _SHELL_WORD.fullmatch(value)][:CANDIDATES_MAX]

    return complete


@_completer
async def complete_jobs(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    page = await client.jobs(team=team, prefix=prefix or None, limit=CANDIDATES_MAX)
    return [CompletionItem(job["name"], help=f"team {job['team']}, {job['state']}") for job in page["items"]]


@_completer
async def complete_runs(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    """Complete the IDs of dead runs and of recent runs of the jobs that are due next."""
    jobs = (await client.jobs(sort="next_run_at", limit=RECENT_JOBS_MAX))["items"]
    pages = await asyncio.gather(*(client.runs(job["job_id"], limit=RECENT_JOBS_MAX) for job in jobs))
    items = [
        _run_item(run, job["name"])
        for job, page in zip(jobs, pages, strict=True)
        for run in page["items"]
        if run["state"] != "skipped"
    ]
    return items + [_run_item(run, "") for run in (await client.dead_runs(limit=RECENT_JOBS_MAX))["items"]]


@_completer
async def complete_dead_runs(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    return [_run_item(run, "") for run in (await client.dead_runs(limit=CANDIDATES_MAX))["items"]]


def _run_item(run: RunResponse, job: str) -> CompletionItem:
    return CompletionItem(run["run_id"], help=f"{job} {run['state']} {run['due_at']}".strip())


@_completer
async def complete_teams(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    return [CompletionItem(item["team"]) for item in (await client.teams(limit=CANDIDATES_MAX))["items"]]


@_completer
async def complete_calendars(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    return [CompletionItem(item["name"]) for item in (await client.calendars(limit=CANDIDATES_MAX))["items"]]


@_completer
async def complete_groups(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    page = await client.groups(team=team, limit=CANDIDATES_MAX)
    return [CompletionItem(group["name"], help=f"team {group['team']}") for group in page["items"]]


@_completer
async def complete_applications(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    page = await client.applications(team=team, limit=CANDIDATES_MAX)
    return [CompletionItem(item["name"], help=f"team {item['team']}") for item in page["items"]]


@_completer
async def complete_secrets(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    page = await client.secrets(team=team, limit=CANDIDATES_MAX)
    return [CompletionItem(secret["name"], help=f"team {secret['team']}") for secret in page["items"]]


@_completer
async def complete_nodes(client: AsyncClient, team: str | None, prefix: str) -> Candidates:
    nodes = (await client.cluster(consistency="local"))["nodes"]
    return [CompletionItem(node["node"], help=node["role"]) for node in nodes]


def complete_contexts(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    try:
        known = read_contexts(contexts_path()).known
    except click.UsageError:
        return []
    return [
        CompletionItem(name, help=",".join(item.servers)) for name, item in known.items() if name.startswith(incomplete)
    ]
