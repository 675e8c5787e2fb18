"""`horae doctor`: the nodes' findings, and those that need an outside view."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, fields
from functools import partial
from urllib.parse import urlsplit
lazy import asyncio

import click

from horae.cli.support.api import CA_HINT, TOKEN_HINT, ClusterUnavailable, CommandFailed, client_options, connect
from horae.cli.support.connection import current_cluster_id, current_tls, current_token
from horae.cli.support.findings import describe_findings
from horae.cli.support.output import Json, show
from node.explain.causes import by_cause
from node.explain.lost_data import no_data
from node.interface.explanations import Finding, FindingKey, error, warning
lazy from horae_sdk import AsyncClient, BadArgument, ClientError, NoQuorum, Refused, Unreachable, parse_addresses

REQUEST_TIMEOUT_S = 20.0
ALL_JOBS_MAX = 100_000
"""Up to this many jobs are all checked by default, in ten requests. Of more, one request checks a sample."""
EXAMPLES_MAX = 3
STRAGGLERS_S = 2.0
"""Time that the other addresses get after the first has responded."""
EXIT_WARNING = 4
READINESS = ("no_quorum", "node_not_ready")
HUNG_HINT = "The node is overloaded, paused, cut off or waiting for its disk. Check its machine and its log."
TWO_CLUSTERS = (
    "After a restore or recovery, run `horae context accept-cluster`. Before you stop or erase any node, take a "
    "backup from each cluster: the newer one may be empty. See docs/runbooks/recover.md#two-clusters."
)
NO_QUORUM_HINT = (
    "A node that started without a quorum may be unable to check your token. To see its findings, run "
    "`horae token bootstrap` on a member, and set HORAE_TOKEN to the output."
)
DATA_MISSING = "urn:horae:error:data-missing"


@click.command()
@click.option(
    "--jobs-max",
    type=click.IntRange(1),
    help="Stop looking for jobs that no node can run after about this many jobs. By default, all are checked if there "
    f"are at most {ALL_JOBS_MAX:,}, and otherwise 10,000.",
)
@client_options
def doctor(server: str, output: str | None, jobs_max: int | None) -> None:
    """Check the cluster's health and suggest remedies.

    Every --server address is asked for its findings, so that both sides of a partition are heard. The command changes
    nothing and works without a quorum. For jobs that fail, see `horae status`.

    \b
    Exit codes:
      0  no problems
      1  an error
      3  cluster unreachable or without quorum
      4  warnings, but no errors

    \b
    Examples:
      horae doctor
      horae doctor --server 10.0.0.1:8101,10.0.0.2:8101 -o json
    """
    try:
        found, is_available = asyncio.run(_collect(server, jobs_max))
    except BadArgument as problem:
        raise click.UsageError(str(problem)) from None
    findings = [asdict(one) for one in by_cause(found)]  # One node may know the cause of what another reports.
    worst = next((one["severity"] for one in findings if one["severity"] != "info"), "ok")
    show({"severity": worst, "findings": findings}, output, lambda _: describe_findings(findings))
    if not is_available:
        raise SystemExit(ClusterUnavailable.exit_code)
    raise SystemExit({"ok": 0, "warning": EXIT_WARNING, "error": CommandFailed.exit_code}[worst])


async def _collect(server: str, jobs_max: int | None) -> tuple[list[Finding], bool]:
    """Return the findings, and False if the cluster is unreachable or has no quorum."""
    open_client = partial(connect, token=current_token()[0], tls=current_tls(), timeout_s=REQUEST_TIMEOUT_S)
    verdicts: dict[str, Json] = {}
    failures = dict.fromkeys(parse_addresses(server), ("It did not respond in time.", HUNG_HINT))
    names: dict[str, str] = {}  # The addresses without their passwords.
    empty: list[str] = []  # An empty node knows no tokens, so its error is all that it can tell.
    was_refused = False

    async def ask(address: str) -> None:
        nonlocal was_refused
        async with open_client(address) as client:
            names[address] = client.address
            try:
                verdicts[address] = await client.findings()
                del failures[address]
                if deadline.when() is None:
                    deadline.reschedule(asyncio.get_running_loop().time() + STRAGGLERS_S)
            except ClientError as problem:
                was_refused |= isinstance(problem, Refused) and not isinstance(problem, NoQuorum)
                failures[address] = problem.detail.removeprefix(f"{client.address}: "), _remedy_for(problem)
                if isinstance(problem, NoQuorum):
                    failures[address] = await _why_not_ready(client) or problem.detail, _remedy_for(problem)
                    if problem.problem.get("type") == DATA_MISSING:
                        empty.append(address)

    with suppress(TimeoutError):
        async with asyncio.timeout(None) as deadline:
            await asyncio.gather(*map(ask, failures))
    nodes: dict[str, str] = {}
    if verdicts and failures:
        async with open_client(next(iter(verdicts))) as client:
            nodes = await _nodes_by_address(client)
    report = warning if verdicts else error
    outside = [
        report("server_unavailable", f"{names[url]}: {cause}", remedy, nodes.get(urlsplit(names[url]).netloc))
        for url, (cause, remedy) in failures.items()
        if verdicts or url not in empty
    ]
    if empty and not verdicts:
        outside.append(no_data(sorted(names[url] for url in empty)))
    usable = [address for address, verdict in verdicts.items() if verdict["quorum"]]
    expected = current_cluster_id()[0]
    if len({expected, *(verdict["cluster_id"] for verdict in verdicts.values())} - {""}) > 1:
        listed = ", ".join(f"{names[url]} to {one['cluster_id'] or 'none'}" for url, one in sorted(verdicts.items()))
        summary = (
            f"Not every node belongs to the expected cluster {expected}"
            if expected
            else "The nodes belong to different clusters"
        )
        outside.append(error("different_clusters", f"{summary}: {listed}.", TWO_CLUSTERS))
    elif usable:
        async with open_client(",".join(usable)) as client:
            with suppress(ClientError):  # for example, with a team's token
                outside += await _unrunnable_jobs(client, jobs_max)
    return [*_merged(list(verdicts.values())), *outside], bool(usable) if verdicts else was_refused


async def _why_not_ready(client: AsyncClient) -> str:
    """Return the reason from `/readyz`, or "". A node gives it even while it cannot check tokens."""
    try:
        await client.ready()
    except ClientError as problem:
        if isinstance(problem, NoQuorum):
            return problem.detail
    return ""


async def _nodes_by_address(client: AsyncClient) -> dict[str, str]:
    """Return the node that advertises each HOST:PORT, as far as the contacted node knows."""
    try:
        status = await client.cluster(consistency="local")
    except ClientError:
        return {}
    return {node["http"]: node["node"] for node in status["nodes"]}


def _merged(verdicts: Sequence[Json]) -> list[Finding]:
    """Return each finding once. While there is a majority, a node outside it is trusted only about itself."""
    merged: list[Finding] = []
    own: dict[str | None, set[FindingKey]] = {}
    has_majority = any(verdict["quorum"] for verdict in verdicts)
    for verdict in sorted(verdicts, key=lambda verdict: -len(verdict["findings"])):
        findings = [_finding_of(one) for one in verdict["findings"]]
        own[verdict["node"]] = {one.key for one in findings}
        known, is_trusted = {one.key for one in merged}, verdict["quorum"] or not has_majority
        merged += [one for one in findings if one.key not in known and (is_trusted or one.node == verdict["node"])]
    # The others hear only after a few seconds that a node has become ready.
    merged = [one for one in merged if one.code not in READINESS or one.key in own.get(one.node, {one.key})]
    is_ready = not any(one.code in READINESS for one in merged)
    return [one for one in merged if not (is_ready and one.code == "cluster_starting")]


def _finding_of(body: Json) -> Finding:
    """Read a finding without validation, because a later release may send codes that this one lacks."""
    known = {field.name: body[field.name] for field in fields(Finding) if field.name in body}
    cause = known.pop("caused_by", None)
    key = None if cause is None else FindingKey(code=cause["code"], node=cause["node"], team=cause["team"])
    return Finding(**known, caused_by=key)


async def _unrunnable_jobs(client: AsyncClient, jobs_max: int | None) -> list[Finding]:
    """List jobs that no node can run. That takes a scan, so the node reports them only once their runs are due."""
    total: Json = await client.unrunnable_jobs()
    if jobs_max is None:
        jobs_max = ALL_JOBS_MAX if total["total"] <= ALL_JOBS_MAX else total["checked"]
    while total["next_cursor"] is not None and total["checked"] < jobs_max:
        page: Json = await client.unrunnable_jobs(cursor=total["next_cursor"])
        total = dict(page) | {name: total[name] + page[name] for name in ("checked", "unrunnable", "examples")}
    examples = "; ".join(f"{job['team']}/{job['name']}: {job['reason']}" for job in total["examples"][:EXAMPLES_MAX])
    message = f"No node can run {total['unrunnable']:,} of {total['checked']:,} checked jobs. {examples}."
    remedy = "Start a node with those tags or target types, grant the target type to the team, or change the job."
    return [Finding(code="no_matching_node", severity="info", message=message, remedy=remedy)] if examples else []


def _remedy_for(error: ClientError) -> str:
    if isinstance(error, Unreachable) and error.certificate_rejected:
        return f"{CA_HINT} Renew a certificate that has expired or names another host."
    if isinstance(error, Unreachable) and error.connected:
        return HUNG_HINT
    if isinstance(error, Unreachable) and error.proxied:
        return error.remedy
    if isinstance(error, Refused) and error.problem.get("type") == "urn:horae:error:rebuilding":
        return "See docs/runbooks/corruption.md."
    if isinstance(error, NoQuorum):
        return NO_QUORUM_HINT
    if isinstance(error, Refused) and error.status in (401, 403):
        return f"Set HORAE_TOKEN to a viewer token. {TOKEN_HINT}"
    return "Check the address, and that the node is running. Pass other nodes' addresses with --server."
