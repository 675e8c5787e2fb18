"""How commands call the API: the loop, and errors as sentences with exit codes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from horae.cli.support.connection import current_choice, current_tls, current_token, server_option
from horae.cli.support.output import clean
from node.base.ulid import ULID_LENGTH

if TYPE_CHECKING:
    from httpapi.client.client import Client, Refused

T = TypeVar("T")
WHO_VOUCHES = "Who vouches for the nodes is said by HORAE_CACERT, or the ca_file of a context (`horae context set`)."

__all__ = ["CallRefused", "NoAnswer", "call", "find_job", "looks_like_an_id", "server_option"]

UNAUTHORIZED, FORBIDDEN, NOT_FOUND = 401, 403, 404
TARGET_NOT_GRANTED = "urn:horae:error:target-not-granted"
WAY_IN = "An admin makes one: `horae token create`; whoever has the cluster's secret file: `horae token bootstrap`."


class CallRefused(click.ClickException):
    """The cluster refused the call."""

    exit_code = 1


class NoAnswer(click.ClickException):
    """No node answered, or none could reach a majority."""

    exit_code = 3


def call(server: str, work: Callable[[Client], Awaitable[T]]) -> T:
    """Run `work` with a client. Raises CallRefused or NoAnswer with a message for people."""
    import asyncio

    from httpapi.client.client import BadAddress, BadHeader, Client, ClientError, NoQuorum, Refused

    token, token_origin = current_token()
    tls = current_tls()

    async def with_client() -> T:
        async with Client(server, token=token, tls=tls) as client:
            return await work(client)

    try:
        return asyncio.run(with_client())
    except (BadAddress, BadHeader) as fault:
        raise click.UsageError(str(fault)) from None
    except NoQuorum as fault:
        message = f"{clean(str(fault))}\n`horae cluster status --local` shows what a single node knows."
        raise NoAnswer(_with_outcome(message, fault)) from None
    except Refused as fault:
        message = _refusal(fault) + _what_to_do(fault, has_token=token is not None, origin=token_origin)
        raise CallRefused(_with_outcome(message, fault)) from None
    except ClientError as fault:
        hint = WHO_VOUCHES if "certificate is not accepted" in str(fault) else _where_to_look()
        raise NoAnswer(_with_outcome(f"No node answers ({fault}).\n{hint}", fault)) from None


def _what_to_do(fault: Refused, *, has_token: bool, origin: str) -> str:
    if fault.status == UNAUTHORIZED and not has_token:
        return f"\nNo token was sent: set HORAE_TOKEN, or the token_file of a context (`horae context set`).\n{WAY_IN}"
    if fault.status == UNAUTHORIZED:
        return f"\nThe token from {origin} is not accepted: it may have expired or been revoked.\n{WAY_IN}"
    if fault.status == FORBIDDEN and has_token and fault.problem.get("type") != TARGET_NOT_GRANTED:
        return f"\nThe token from {origin} does not allow it."
    if fault.status == NOT_FOUND and "There is no run " in str(fault):
        return "\nThe ids of a job's runs: horae run list JOB"
    return ""


def _where_to_look() -> str:
    choice = current_choice()
    if choice is None or choice.origin == "the default":
        return "Is one running? `horae dev` starts one; HORAE_URL or `horae context` say where they are."
    return f"The addresses are from {choice.origin}. Is a node running there? `horae dev` starts one on this machine."


def _refusal(fault: Refused) -> str:
    lines = [clean(str(fault))]
    for error in fault.errors:
        message = clean(str(error.get("message")))
        if message.lower().rstrip(".") != lines[0].lower().rstrip("."):
            lines.append(f"  {clean(str(error.get('path') or 'body'))}: {message}")
    return "\n".join(lines)


def _with_outcome(message: str, fault: Any) -> str:
    if fault.definite:
        return message
    return f"{message}\nIt may have happened: repeat the command with the same --idempotency-key, or look first."


def looks_like_an_id(text: str) -> bool:
    return text.isalnum() and len(text) == ULID_LENGTH


async def find_job(client: Client, text: str, team: str | None) -> dict[str, Any]:
    """The job with that id, or else that name (in `team`, when one is given). Raises CallRefused."""
    from httpapi.client.client import Refused

    if looks_like_an_id(text):
        try:
            return await client.job(text)
        except Refused as refusal:
            if refusal.status != 404:
                raise
    found = [job async for job in client.all_jobs(team=team, name=text) if job["name"] == text]
    if len(found) == 1:
        return found[0]
    if found:
        teams = ", ".join(sorted(clean(job["team"]) for job in found))
        raise CallRefused(f"Several teams have a job named {clean(text)} ({teams}); say which with --team.")
    where = "" if team is None else f" in team {clean(team)}"
    raise CallRefused(f"There is no job with the id or name {clean(text)}{where}.")
