"""`horae doctor`: collect the facts, run the checks and report the results."""

from __future__ import annotations

import re
import ssl
from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from horae.cli.doctor.checks import LOAD_REMEDY, Facts, Finding, is_lagging, run_checks
from horae.cli.support.api import CA_HINT, TOKEN_HINT, ClusterUnavailable, CommandFailed, client_options, connect
from horae.cli.support.connection import current_tls, current_token
from horae.cli.support.output import Json, show, table

if TYPE_CHECKING:
    from horae_sdk import AsyncClient, ClientError

REQUEST_TIMEOUT_S = 20.0
JOBS_DEFAULT = 100_000
"""Jobs that are checked by default: ten requests."""
EXIT_WARNING = 4
NO_QUORUM_HINT = (
    "Start the members that are down. To inspect a node that was restarted without a quorum, set HORAE_TOKEN to the "
    "output of `horae token bootstrap`."
)


@click.command()
@click.option(
    "--jobs-max",
    type=click.IntRange(1),
    default=JOBS_DEFAULT,
    show_default=True,
    help="Stop looking for jobs that no node can run after about this many jobs.",
)
@client_options
def doctor(server: str, output: str | None, jobs_max: int) -> None:
    """Check the cluster's health and suggest remedies.

    Every --server address is contacted, and asked to contact all other nodes. The command changes nothing and works
    without a quorum. It needs a viewer token that is not limited to a team.

    \b
    Exit codes:
      0  all checks passed
      1  a check found an error
      3  cluster unreachable or without quorum
      4  warnings, but no errors

    \b
    Examples:
      horae doctor
      horae doctor --server 10.0.0.1:8101,10.0.0.2:8101 -o json
    """
    import asyncio

    from horae_sdk import BadArgument

    try:
        facts = asyncio.run(_collect(server, current_token()[0], current_tls(), jobs_max))
    except BadArgument as error:
        raise click.UsageError(str(error)) from None
    findings = run_checks(facts)
    results = {finding.result for finding in findings}
    worst = next((result for result in ("error", "warning") if result in results), "ok")
    show({"result": worst, "checks": [asdict(finding) for finding in findings]}, output, lambda _: _as_text(findings))
    if not facts.has_quorum and not (facts.was_refused and not facts.reports):
        raise SystemExit(ClusterUnavailable.exit_code)
    raise SystemExit({"ok": 0, "warning": EXIT_WARNING, "error": CommandFailed.exit_code}[worst])


def _as_text(findings: Sequence[Finding]) -> str:
    rows = [(item.result, item.check, f"{item.detail} {item.remedy or ''}") for item in findings]
    return table(("RESULT", "CHECK", "DETAIL"), rows, truncate=False)


async def _collect(server: str, token: str | None, tls: ssl.SSLContext | None, jobs_max: int) -> Facts:
    """Ask every address for the diagnostics, and a node with a quorum for the state of the jobs."""
    import asyncio

    from horae_sdk import ClientError, NoQuorum, Refused, parse_addresses

    facts = Facts()

    async def ask(address: str) -> None:
        async with connect(address, token, tls, timeout_s=REQUEST_TIMEOUT_S) as client:
            try:
                facts.diagnostics[address] = await client.diagnostics()
            except ClientError as error:
                facts.was_refused |= isinstance(error, Refused) and not isinstance(error, NoQuorum)
                message = f"{address}: {error.detail}" if isinstance(error, Refused) else error.detail
                facts.server_errors[message] = _remedy_for(error)

    await asyncio.gather(*map(ask, parse_addresses(server)))
    usable = [
        address for address, item in facts.diagnostics.items() if item["reports"][item["node"]]["status"]["quorum"]
    ]
    if usable:
        async with connect(",".join(usable), token, tls, timeout_s=REQUEST_TIMEOUT_S) as client:
            try:
                facts.jobs = await _check_jobs(client, jobs_max)
                facts.overview = await client.overview()
                facts.overdue_jobs = await _count_overdue(client)
            except ClientError as error:
                facts.jobs_error = error.detail
    return facts


async def _check_jobs(client: AsyncClient, jobs_max: int) -> Json:
    total: Json = await client.unrunnable_jobs()
    while total["next_cursor"] is not None and total["checked"] < jobs_max:
        page: Json = await client.unrunnable_jobs(cursor=total["next_cursor"])
        total = dict(page) | {name: total[name] + page[name] for name in ("checked", "unrunnable", "examples")}
    return total


async def _count_overdue(client: AsyncClient) -> int | None:
    from horae_sdk import ClientError

    try:
        found = re.search(r"^horae_jobs_overdue (\d+)", await client.metrics(), re.MULTILINE)
    except ClientError:  # A reverse proxy may hide /metrics.
        return None
    return int(found[1]) if found else None


def _remedy_for(error: ClientError) -> str:
    from horae_sdk import NoQuorum, Refused, Unreachable

    if isinstance(error, Unreachable) and error.certificate_rejected:
        return f"Renew the certificate if it has expired or names another host. Otherwise: {CA_HINT}"
    if isinstance(error, Unreachable) and error.connected:
        return "The node accepts connections, so it is overloaded, paused or waiting for its disk. Check its log."
    if isinstance(error, Unreachable) and error.proxied:
        return error.remedy
    if isinstance(error, Refused) and error.problem.get("type") == "urn:horae:error:rebuilding":
        return "See docs/runbooks/corruption.md."
    if isinstance(error, NoQuorum):
        return LOAD_REMEDY if is_lagging(error.detail) else NO_QUORUM_HINT
    if isinstance(error, Refused) and error.status in (401, 403):
        return f"Set HORAE_TOKEN to a viewer token without a team. {TOKEN_HINT}"
    return "Check the address, and that the node is running. Pass other nodes' addresses with --server."
