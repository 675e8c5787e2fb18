"""API access for commands: run a client and convert its errors to messages and exit codes."""

import re
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any
lazy import asyncio
lazy import ssl
lazy from difflib import get_close_matches

import click

from horae.cli.support.connection import (
    DEFAULT_ORIGIN,
    LOGIN_ORIGIN,
    current_cluster_id,
    current_servers,
    current_tls,
    current_token,
    server_option,
    token_renewal,
)
from horae.cli.support.contexts import write_cluster_id
from horae.cli.support.member import installed_config
from horae.cli.support.output import combined, output_option, sanitize
from node.base.ulid import resembles_ulid
lazy from horae.cli.support.client import CliClient, ThrottledPool
lazy from horae_sdk import (
    AsyncClient,
    BadArgument,
    ClientError,
    NoQuorum,
    Refused,
    Unreachable,
    WrongCluster,
    parse_addresses,
)

CA_HINT = "Set HORAE_CACERT, or the context's --ca-file (`horae context set`), to the CA that signed the certificate."
SLOW_HINT = "The node may be overloaded, paused or waiting for its disk. Run `horae doctor` to find the cause."
OPTIONAL_S = 3.0

UNAUTHORIZED, FORBIDDEN, NOT_FOUND = 401, 403, 404
CONCURRENT_REQUESTS = 32
"""Enough concurrent requests to share Raft commits without overloading a node."""
SIMILAR_CANDIDATES_MAX, SIMILAR_NAMES_MAX = 200, 3
DELETED_JOBS_READ_MAX = 500
RUN_ID_PREFIX = re.compile(r"[0-9a-f]{12}-")
LOG_STORE_UNAVAILABLE = "urn:horae:error:log-store-unavailable"
NO_SUCH_PATH = "urn:horae:error:no-such-path"
TARGET_NOT_GRANTED = "urn:horae:error:target-not-granted"
TOKEN_HINT = "Ask an admin to run `horae token create`, or run `horae token bootstrap` on a member."
_FOR_A_JOB = {
    "logs": "horae job logs JOB",
    "show": "horae job show JOB",
    "redrive": "horae run redrive --job JOB",
    "dismiss": "horae run dismiss --job JOB",
}
"""The counterparts of the `horae run` commands that take run IDs."""


client_options = combined(server_option, output_option)
"""Adds --server and --output."""


class CommandFailed(click.ClickException):
    """The request was rejected, or the command could not complete."""

    exit_code = 1


class ClusterUnavailable(click.ClickException):
    """No node responded, or the cluster has no quorum."""

    exit_code = 3


@asynccontextmanager
async def connect(
    server: str,
    token: str | None,
    tls: ssl.SSLContext | None,
    cluster_id: str = "",
    renew: Callable[[], str] | None = None,
    **options: Any,
) -> AsyncIterator[AsyncClient]:
    """Yield a client that tries each address once, because a person is waiting. Raises BadArgument."""
    async with ThrottledPool(parse_addresses(server), tls, renew) as transport:
        yield CliClient(server, token=token or "", cluster_id=cluster_id, retry_s=0, transport=transport, **options)


def call[T](server: str, work: Callable[[AsyncClient], Awaitable[T]], *, token: str | None = None) -> T:
    """Run `work` with a connected client and return its result. Raises CommandFailed or ClusterUnavailable.

    `token` replaces the configured token with one derived from the cluster secret file, or "" for none.
    """
    renew = token_renewal() if token is None else None
    token, token_origin = current_token() if token is None else (token, "the cluster secret file")
    tls = current_tls()
    cluster_id, context = current_cluster_id()

    async def with_client() -> T:
        async with connect(server, token, tls, cluster_id, renew) as client:
            try:
                return await work(client)
            finally:
                if context and client.cluster_id != cluster_id:
                    with suppress(click.UsageError):  # The configuration directory may be read-only.
                        write_cluster_id(context.name, client.cluster_id)

    try:
        return asyncio.run(with_client())
    except BadArgument as error:
        raise click.UsageError(str(error)) from None
    except NoQuorum as error:
        if error.problem.get("type") == LOG_STORE_UNAVAILABLE:  # The cluster itself is available.
            raise CommandFailed(sanitize(error.detail)) from None
        message = f"{sanitize(error.detail)}\nRun `horae doctor` to find the cause."
        raise ClusterUnavailable(_with_outcome(message, error)) from None
    except WrongCluster as error:
        accept = f"run `horae context accept-cluster {context.name}`" if context else "update HORAE_CLUSTER_ID"
        hint = f"If the cluster was restored, recovered or replaced, {accept}. Otherwise, run `horae doctor`."
        raise CommandFailed(_with_outcome(f"{sanitize(error.detail)}\n{hint}", error)) from None
    except Refused as error:
        message = format_rejection(error)
        if token != "":
            message += _suggestion(error, has_token=token is not None, origin=token_origin)
        raise CommandFailed(_with_outcome(message, error)) from None
    except ClientError as error:
        if isinstance(error, Unreachable) and error.connected:
            message = f"The cluster accepted the request but did not respond ({sanitize(error.detail)}).\n{SLOW_HINT}"
        else:
            message = f"Cannot reach the cluster ({sanitize(error.detail)}).\n{_connection_hint(error)}"
        raise ClusterUnavailable(_with_outcome(message, error)) from None


async def optional[T](request: Awaitable[T]) -> T | None:
    """Return the response, or None if the request fails or takes OPTIONAL_S, so that a command can do without it."""
    try:
        return await asyncio.wait_for(request, OPTIONAL_S)
    except ClientError, TimeoutError:
        return None


def own_team(server: str) -> str | None:
    """Return the team that the token is limited to, or None if there is none or the cluster does not say."""
    caller = call(server, lambda client: optional(client.whoami())) if current_token()[0] else None
    if caller is not None and (teams := [team for team in caller.get("roles", ()) if team != "*"]):
        return teams[0] if len(teams) == 1 else None
    return None if caller is None else caller["team"]


def _suggestion(error: Refused, *, has_token: bool, origin: str) -> str:
    if error.status == UNAUTHORIZED and origin == LOGIN_ORIGIN:
        return "\nThe session has ended. Run `horae login` again."
    if error.status == UNAUTHORIZED and not has_token:
        return (
            f"\nNo token was sent. Set HORAE_TOKEN or the context's --token-file (`horae context set`).\n{TOKEN_HINT}"
            "\nIf the cluster has single sign-on, run `horae login`."
        )
    if error.status == UNAUTHORIZED:
        return f"\nThe token from {origin} was rejected. It may have expired or been revoked.\n{TOKEN_HINT}"
    if error.status == FORBIDDEN and has_token and error.problem.get("type") != TARGET_NOT_GRANTED:
        return f"\nThe token from {origin} does not permit this operation."
    if error.problem.get("type") == NO_SUCH_PATH or any(map(_is_unknown_parameter, error.errors)):
        return (
            "\nThe node may run an older release than this CLI. Compare `horae cluster status` with `horae --version`."
        )
    if error.status == NOT_FOUND and _has_malformed_run_id():
        instead = _FOR_A_JOB.get(click.get_current_context().info_name or "")
        return "\nTo find run IDs, use `horae run list JOB -o wide`." + (
            f" For a job, use `{instead}`." if instead else ""
        )
    return ""


def _is_unknown_parameter(field: Mapping[str, Any]) -> bool:
    return str(field.get("message")).startswith("unknown parameter")


def _has_malformed_run_id() -> bool:
    """Return True if a RUN_ID argument does not look like a run ID, for example because it is a job name."""
    params = click.get_current_context().params
    run_ids = [params["run_id"]] if "run_id" in params else params.get("run_ids", ())
    return not all(RUN_ID_PREFIX.match(run_id) for run_id in run_ids if run_id is not None)


def _connection_hint(error: ClientError) -> str:
    if isinstance(error, Unreachable) and error.certificate_rejected:
        return CA_HINT
    if isinstance(error, Unreachable) and error.proxied:
        return error.remedy
    choice, config = current_servers(), installed_config()
    if choice is None or choice.origin == DEFAULT_ORIGIN:
        select = "select a cluster with HORAE_URL or `horae context`"
        if config is None:
            return f"Start a local node with `horae dev`, or {select}."
        return (
            f"This machine has a node ({config}). If `horae cluster init` or `join` installed it, run the command as "
            f"root. Otherwise, {select}."
        )
    if config is None:
        return f"Check the addresses from {choice.origin}, or start a local node with `horae dev`."
    return f"Check the addresses from {choice.origin}, and that the nodes are running."


def format_rejection(rejection: Refused) -> str:
    """Return an error response as text, with a line for each invalid field."""
    lines = [sanitize(rejection.detail)]
    for field in rejection.errors:
        message = sanitize(str(field.get("message")))
        if message.lower().rstrip(".") != lines[0].lower().rstrip("."):
            lines.append(f"  {sanitize(str(field.get('path') or 'body'))}: {message}")
    return "\n".join(lines)


def _with_outcome(message: str, error: Any) -> str:
    if error.definite:
        return message
    return f"{message}\nThe request may have been applied. Check before retrying, or reuse the same --idempotency-key."


class JobNotFound(CommandFailed):
    """No live job has the given name or ID."""


async def find_job(client: AsyncClient, text: str, team: str | None) -> dict[str, Any]:
    """Look up a job by ID or name, within `team` if given. Raises CommandFailed unless exactly one matches.

    A team can name its job after another team's ID, so an ID takes precedence only over a name in its own team.
    """
    by_id = await if_found(client.job(text)) if resembles_ulid(text) else None
    found = [job async for job in client.all_jobs(team=team, name=text) if job["name"] == text]
    if by_id is not None and team in (None, by_id["team"]):
        found = [by_id, *(job for job in found if job["team"] != by_id["team"])]
    if len(found) == 1:
        return dict(found[0])
    if found:
        teams = ", ".join(sorted(sanitize(job["team"]) for job in found))
        what = "named" if by_id is None else "with the name or ID"
        raise CommandFailed(f"Several teams have a job {what} {sanitize(text)} ({teams}). Select one with --team.")
    owner, _, name = text.partition("/")
    if owner and name and team in (None, owner):  # Commands print jobs as TEAM/NAME.
        page = await optional(client.jobs(team=owner, name=name))
        if page and any(job["name"] == name for job in page["items"]):
            raise JobNotFound(sanitize(f"Job {text} not found. Did you mean {name} --team {owner}?"))
    if command := await optional(_task_command(client, text, team)):
        raise JobNotFound(sanitize(f"Job {text} not found. It names a task or a finished call; run `{command}`."))
    where = "" if team is None else f" in team {sanitize(team)}"
    similar = await optional(_similar_names(client, text, team))
    hint = f" Did you mean {' or '.join(map(sanitize, similar))}?" if similar else ""
    raise JobNotFound(f"Job {sanitize(text)} not found{where}.{hint}")


async def _task_command(client: AsyncClient, text: str, team: str | None) -> str | None:
    """Return the command that shows APPLICATION.TASK or APPLICATION.TASK.KEY, if there is such a task."""
    if "." not in text:
        return None
    application, task, *key = text.split(".", 2)
    task = task.replace(":", ".")
    if all(one["name"] != task for one in (await client.application(application, team=team))["tasks"]):
        return None
    words = ["horae", "task", "status" if key else "show", application, task, *key]
    return shlex.join(words + (["--team", team] if team else []))


async def find_job_id(client: AsyncClient, text: str, team: str | None) -> str:
    """Return the ID of the job that `find_job` finds, or else of a deleted job that has this ID or had this name."""
    try:
        return str((await find_job(client, text, team))["job_id"])
    except JobNotFound:
        page = await if_found(client.runs(text, limit=1)) if resembles_ulid(text) else None
        if page is not None and team in (None, *(run["team"] for run in page["items"])):
            return text
        if job_id := await _deleted_job_id(client, text, team):
            return job_id
        raise


async def _deleted_job_id(client: AsyncClient, name: str, team: str | None) -> str | None:
    """Return the ID of the last deleted job of this name. Raises CommandFailed if several teams had one."""
    page = await if_found(client.deleted_jobs(name, team=team, limit=DELETED_JOBS_READ_MAX))
    if page is None or not page["items"]:
        return None
    if len(teams := sorted({job["team"] for job in page["items"]})) > 1:
        raise CommandFailed(
            sanitize(f"Several teams had a job named {name} ({', '.join(teams)}). Select one with --team.")
        )
    last, *earlier = page["items"]
    note = f"Job {name} ({last['job_id']}) was deleted at {last['deleted_at']}."
    if earlier:
        note += f" Earlier jobs of this name: {', '.join(job['job_id'] for job in earlier[:SIMILAR_NAMES_MAX])}"
        note += ", …" if earlier[SIMILAR_NAMES_MAX:] else "."
    click.echo(sanitize(note), err=True)
    return last["job_id"]


async def if_found[T](request: Awaitable[T]) -> T | None:
    """Return the response, or None for status 404."""
    try:
        return await request
    except Refused as rejection:
        if rejection.status != 404:
            raise
        return None


async def _similar_names(client: AsyncClient, text: str, team: str | None) -> list[str]:
    """Return the job names that are closest to `text`. One typo leaves its start or its end intact."""
    half = len(text) // 2
    names: set[str] = set()
    for search in ({"q": text}, {"prefix": text[: max(half - 1, 1)]}, {"q": text[half + 1 :] or text}):
        page = await client.jobs(team=team, limit=SIMILAR_CANDIDATES_MAX, cursor=None, **search)
        names |= {job["name"] for job in page["items"]}
    containing = sorted((name for name in names if text.lower() in name.lower()), key=lambda name: (len(name), name))
    return list(dict.fromkeys([*get_close_matches(text, names, cutoff=0.75), *containing]))[:SIMILAR_NAMES_MAX]


async def for_each[T](
    items: Iterable[T], work: Callable[[T], Awaitable[None]], *, at_once: int = CONCURRENT_REQUESTS
) -> None:
    """Run `work` for the items concurrently. After an error, let the started ones finish and raise it."""
    remaining = iter(items)
    errors: list[Exception] = []

    async def worker() -> None:
        for item in remaining:
            if errors:
                return
            try:
                await work(item)
            except Exception as error:
                errors.append(error)

    await asyncio.gather(*(worker() for _ in range(at_once)))
    if errors:
        raise errors[0]
