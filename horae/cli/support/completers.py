"""Shell completion of names and IDs, fetched from the cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any

import click
from click.shell_completion import CompletionItem

from horae.cli.support.contexts import contexts_path, read_contexts

if TYPE_CHECKING:
    from httpapi.client.client import Client

COMPLETE_WITHIN_S = 1.5
"""Completion gives up after this time so that it never blocks the shell."""
OFFERED_MAX = 100
JOBS_ASKED_MAX = 8
"""Number of jobs whose recent runs are suggested."""

Offer = Callable[["Client"], Awaitable[Iterable[CompletionItem]]]


def _asked(context: click.Context, incomplete: str, offer: Offer) -> list[CompletionItem]:
    """Return the fetched candidates that start with `incomplete`, or none on error or timeout."""
    import asyncio

    from horae.cli.support.connection import current_tls, current_token
    from httpapi.client.client import Client, ClientError

    async def ask() -> list[CompletionItem]:
        token, _ = current_token()
        server = context.params.get("server") or ""
        async with Client(server, timeout_s=COMPLETE_WITHIN_S, token=token, tls=current_tls()) as client:
            return list(await offer(client))

    async def ask_in_time() -> list[CompletionItem]:
        async with asyncio.timeout(COMPLETE_WITHIN_S):
            return await ask()

    try:
        items = asyncio.run(ask_in_time())
    except (ClientError, click.UsageError, TimeoutError, OSError):
        return []
    fitting = {str(item.value): item for item in items if str(item.value).startswith(incomplete)}
    return [item for value, item in fitting.items() if not any(one.isspace() for one in value)][:OFFERED_MAX]


def complete_jobs(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def offer(client: Client) -> Iterable[CompletionItem]:
        page = await client.jobs(team=context.params.get("team"), q=incomplete or None, limit=OFFERED_MAX)
        return [CompletionItem(job["name"], help=f"team {job['team']}, {job['state']}") for job in page["items"]]

    return _asked(context, incomplete, offer)


def complete_runs(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Complete the IDs of dead runs and of recent runs of the jobs that are due next."""

    async def offer(client: Client) -> Iterable[CompletionItem]:
        import asyncio

        jobs = (await client.jobs(sort="next_run_at", limit=JOBS_ASKED_MAX))["items"]
        pages = await asyncio.gather(*(client.runs(job["job_id"], limit=JOBS_ASKED_MAX) for job in jobs))
        items = [
            _run_item(run, job["name"])
            for job, page in zip(jobs, pages, strict=True)
            for run in page["items"]
            if run["state"] != "skipped"
        ]
        return items + [_run_item(run, "") for run in (await client.dead_runs(limit=JOBS_ASKED_MAX))["items"]]

    return _asked(context, incomplete, offer)


def complete_dead_runs(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def offer(client: Client) -> Iterable[CompletionItem]:
        return [_run_item(run, "") for run in (await client.dead_runs(limit=OFFERED_MAX))["items"]]

    return _asked(context, incomplete, offer)


def _run_item(run: dict[str, Any], job: str) -> CompletionItem:
    return CompletionItem(run["run_id"], help=f"{job} {run['state']} {run['due_at']}".strip())


def complete_teams(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def offer(client: Client) -> Iterable[CompletionItem]:
        return [CompletionItem(one["team"]) for one in (await client.teams(limit=OFFERED_MAX))["items"]]

    return _asked(context, incomplete, offer)


def complete_calendars(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def offer(client: Client) -> Iterable[CompletionItem]:
        return [CompletionItem(one["name"]) for one in (await client.calendars(limit=OFFERED_MAX))["items"]]

    return _asked(context, incomplete, offer)


def complete_secrets(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def offer(client: Client) -> Iterable[CompletionItem]:
        page = await client.secrets(team=context.params.get("team"), limit=OFFERED_MAX)
        return [CompletionItem(one["name"], help=f"team {one['team']}") for one in page["items"]]

    return _asked(context, incomplete, offer)


def complete_nodes(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    async def offer(client: Client) -> Iterable[CompletionItem]:
        nodes = (await client.cluster(consistency="local"))["nodes"]
        return [CompletionItem(one["node"], help=one["role"]) for one in nodes]

    return _asked(context, incomplete, offer)


def complete_contexts(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
    try:
        known = read_contexts(contexts_path()).known
    except click.UsageError:
        return []
    return [
        CompletionItem(name, help=",".join(one.servers)) for name, one in known.items() if name.startswith(incomplete)
    ]
