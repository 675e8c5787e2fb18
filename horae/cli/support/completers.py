"""Shell completion of names and IDs, fetched from the cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any

import click
from click.shell_completion import CompletionItem

from horae.cli.support.contexts import contexts_path, read_contexts

if TYPE_CHECKING:
    from httpapi.client.client import Client

COMPLETION_TIMEOUT_S = 1.5
"""Completion gives up after this time so that it never blocks the shell."""
CANDIDATES_MAX = 100
RECENT_JOBS_MAX = 8
"""Number of jobs whose recent runs are suggested."""

Fetch = Callable[["Client"], Awaitable[Iterable[CompletionItem]]]


def _complete(context: click.Context, incomplete: str, fetch: Fetch) -> list[CompletionItem]:
    """Return the fetched candidates that start with `incomplete`, or none on error or timeout."""
    import asyncio

    from horae.cli.support.connection import current_tls, current_token
    from httpapi.client.client import Client, ClientError

    async def request() -> list[CompletionItem]:
        token, _ = current_token()
        server = context.params.get("server") or ""
        async with Client(server, timeout_s=COMPLETION_TIMEOUT_S, token=token, tls=current_tls()) as client:
            return list(await fetch(client))

    async def request_with_timeout() -> list[CompletionItem]:
        async with asyncio.timeout(COMPLETION_TIMEOUT_S):
            return await request()

    try:
        items = asyncio.run(request_with_timeout())
    except (ClientError, click.UsageError, TimeoutError, OSError):
        return []
    matching = {str(item.value): item for item in items if str(item.value).startswith(incomplete)}
    return [item for value, item in matching.items() if not any(item.isspace() for item in value)][:CANDIDATES_MAX]


def complete_jobs(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def fetch(client: Client) -> Iterable[CompletionItem]:
        page = await client.jobs(team=context.params.get("team"), q=incomplete or None, limit=CANDIDATES_MAX)
        return [CompletionItem(job["name"], help=f"team {job['team']}, {job['state']}") for job in page["items"]]

    return _complete(context, incomplete, fetch)


def complete_runs(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Complete the IDs of dead runs and of recent runs of the jobs that are due next."""

    async def fetch(client: Client) -> Iterable[CompletionItem]:
        import asyncio

        jobs = (await client.jobs(sort="next_run_at", limit=RECENT_JOBS_MAX))["items"]
        pages = await asyncio.gather(*(client.runs(job["job_id"], limit=RECENT_JOBS_MAX) for job in jobs))
        items = [
            _run_item(run, job["name"])
            for job, page in zip(jobs, pages, strict=True)
            for run in page["items"]
            if run["state"] != "skipped"
        ]
        return items + [_run_item(run, "") for run in (await client.dead_runs(limit=RECENT_JOBS_MAX))["items"]]

    return _complete(context, incomplete, fetch)


def complete_dead_runs(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def fetch(client: Client) -> Iterable[CompletionItem]:
        return [_run_item(run, "") for run in (await client.dead_runs(limit=CANDIDATES_MAX))["items"]]

    return _complete(context, incomplete, fetch)


def _run_item(run: dict[str, Any], job: str) -> CompletionItem:
    return CompletionItem(run["run_id"], help=f"{job} {run['state']} {run['due_at']}".strip())


def complete_teams(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def fetch(client: Client) -> Iterable[CompletionItem]:
        return [CompletionItem(item["team"]) for item in (await client.teams(limit=CANDIDATES_MAX))["items"]]

    return _complete(context, incomplete, fetch)


def complete_calendars(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def fetch(client: Client) -> Iterable[CompletionItem]:
        return [CompletionItem(item["name"]) for item in (await client.calendars(limit=CANDIDATES_MAX))["items"]]

    return _complete(context, incomplete, fetch)


def complete_secrets(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def fetch(client: Client) -> Iterable[CompletionItem]:
        page = await client.secrets(team=context.params.get("team"), limit=CANDIDATES_MAX)
        return [CompletionItem(item["name"], help=f"team {item['team']}") for item in page["items"]]

    return _complete(context, incomplete, fetch)


def complete_nodes(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def fetch(client: Client) -> Iterable[CompletionItem]:
        nodes = (await client.cluster(consistency="local"))["nodes"]
        return [CompletionItem(item["node"], help=item["role"]) for item in nodes]

    return _complete(context, incomplete, fetch)


def complete_contexts(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    try:
        known = read_contexts(contexts_path()).known
    except click.UsageError:
        return []
    return [
        CompletionItem(name, help=",".join(item.servers)) for name, item in known.items() if name.startswith(incomplete)
    ]
