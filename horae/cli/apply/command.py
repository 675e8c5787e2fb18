"""The `horae job apply` command."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from horae.cli.support.api import CallRefused, call, server_option
from horae.cli.support.options import parse_tags
from horae.cli.support.output import Json, clean, output_option, show, wants_table
from horae.cli.support.progress import PROGRESS_MIN_ITEMS, progress

if TYPE_CHECKING:
    from horae.cli.apply.execute import Applied
    from horae.cli.support.manifests import Document
    from httpapi.client.client import Client

RESULT_COLORS = {"created": "green", "updated": "yellow", "pruned": "red"}
COUNT_LABELS = {"refused": "rejected", "not_tried": "not attempted"}
"""Table labels for the summary counts whose JSON names differ."""


@click.command()
@click.option("-f", "--file", "files", multiple=True, required=True, metavar="FILE|DIR|-", help="Manifest file or directory, or - for standard input. Can be repeated.")
@click.option("-R", "--recursive", is_flag=True, help="Read directories recursively.")
@click.option("--team", help="Team for jobs that do not specify one. Also limits --prune to this team.")
@click.option("--dry-run", "--diff", is_flag=True, help="Show the changes field by field without applying them.")
@click.option("--prune", is_flag=True, help="Delete jobs that match --team and --label but are not in the manifests.")
@click.option("-l", "--label", "labels", multiple=True, metavar="NAME=VALUE", help="Limit --prune to jobs with this label. Can be repeated.")
@click.option("-y", "--yes", is_flag=True, help="Prune without asking for confirmation.")
@server_option
@output_option
def apply(
    server: str,
    output: str | None,
    files: tuple[str, ...],
    recursive: bool,
    team: str | None,
    dry_run: bool,
    prune: bool,
    labels: tuple[str, ...],
    yes: bool,
) -> None:
    """Create or update jobs from YAML or JSON manifests.

    A manifest contains one or more jobs with the fields of POST /v1/jobs. Jobs are matched by team and name, and
    omitted fields are reset to their defaults. `state: paused` pauses a job; without `state`, a paused job stays
    paused. If a job is rejected, the others are still applied and the command exits with 1.

    \b
    Examples:
      horae job apply -f jobs.yaml --diff
      horae job apply -f jobs/ --team billing --prune
      horae job show nightly-report -o yaml | horae job apply -f -
    """
    from horae.cli.support.manifests import read_manifests

    selector = parse_tags("--label", labels)
    _check_options(prune, selector, team, yes=yes or dry_run, files=files)
    documents, faults = read_manifests(files, is_recursive=recursive)
    if not documents and not faults:
        raise click.UsageError("-f: no jobs found in the input.")
    outcomes: list[Applied] = []
    may_prune = True
    try:
        _work(server, documents, outcomes, team=team, is_dry_run=dry_run)
        if prune:
            may_prune = _prune(
                server, documents, outcomes, faults, team=team, labels=selector, is_dry_run=dry_run, is_sure=yes
            )
    finally:
        _report(outcomes, faults, output, is_dry_run=dry_run, in_all=len(documents))
    if faults or not may_prune or any(one.result == "refused" for one in outcomes):
        raise SystemExit(CallRefused.exit_code)


def apply_documents(server: str, documents: Sequence[Document], faults: Sequence[str], output: str | None) -> None:
    """Apply imported documents and report them with the import's errors. Exits with 1 on any error."""
    outcomes: list[Applied] = []
    try:
        _work(server, documents, outcomes, team=None, is_dry_run=False)
    finally:
        _report(outcomes, faults, output, is_dry_run=False, in_all=len(documents))
    if faults or any(one.result == "refused" for one in outcomes):
        raise SystemExit(CallRefused.exit_code)


def _check_options(
    prune: bool, labels: Mapping[str, str], team: str | None, *, yes: bool, files: Sequence[str]
) -> None:
    if not prune:
        if labels:
            raise click.UsageError("--label requires --prune.")
        return
    if not labels and team is None:
        raise click.UsageError("--prune requires --team or --label to limit what is deleted.")
    if not yes and ("-" in files or not sys.stdin.isatty()):
        raise click.UsageError("--prune needs confirmation, but input is not interactive. Pass --yes or --dry-run.")


def _work(
    server: str, documents: Sequence[Document], outcomes: list[Applied], *, team: str | None, is_dry_run: bool
) -> None:
    """Apply the documents and append their results to `outcomes` in file order, even after a connection failure."""
    from horae.cli.apply.execute import Work
    from node.base.clock import SystemClock

    found: dict[int, Applied] = {}

    async def work(client: Client) -> None:
        with progress("applying", len(documents), min_total=PROGRESS_MIN_ITEMS) as told:
            await Work(
                client=client,
                documents=documents,
                team=team,
                now_ms=SystemClock().wall_ms(),
                is_dry_run=is_dry_run,
                on_progress=told,
                outcomes=found,
            ).run()

    try:
        call(server, work)
    finally:
        outcomes += [found[number] for number in sorted(found)]


def _prune(
    server: str,
    documents: Sequence[Document],
    outcomes: list[Applied],
    faults: Sequence[str],
    *,
    team: str | None,
    labels: Mapping[str, str],
    is_dry_run: bool,
    is_sure: bool,
) -> bool:
    """Delete the selected jobs that no manifest defines. Return False if unreadable input makes that unsafe."""
    from horae.cli.apply.diff import key_of
    from horae.cli.apply.execute import jobs_to_prune, prune, pruned

    unnamed = [document for document in documents if key_of(document.body, team) is None]
    if faults or unnamed:
        click.echo("Nothing was pruned: some manifests could not be read and may define existing jobs.", err=True)
        return False

    async def find(client: Client) -> list[Mapping[str, Any]]:
        return await jobs_to_prune(client, documents, team=team, own_team=team, labels=labels)

    jobs = call(server, find)
    if is_dry_run:
        outcomes += [pruned(job) for job in jobs]
        return True
    if not jobs:
        return True
    if not is_sure:
        for job in jobs:
            click.echo(f"  - {clean(job['team'])}/{clean(job['name'])}", err=True)
        if not click.confirm(f"Delete {len(jobs)} jobs that are not in the manifests?", err=True):
            click.echo("Nothing was pruned.", err=True)
            return True
    outcomes += call(server, lambda client: prune(client, jobs))
    return True


def _report(
    outcomes: Sequence[Applied], faults: Sequence[str], output: str | None, *, is_dry_run: bool, in_all: int
) -> None:
    sentences = [*faults, *(sentence for one in outcomes for sentence in _sentences(one))]
    counts = {name: sum(one.result == name for one in outcomes) for name in ("created", "updated", "unchanged")}
    counts |= {name: sum(one.result == name for one in outcomes) for name in ("pruned", "refused")}
    counts["refused"] += len(faults)
    counts["not_tried"] = in_all - sum(one.document is not None for one in outcomes)
    if wants_table(output):
        click.echo("\n".join(_lines(outcomes, counts, is_dry_run=is_dry_run)))
    else:
        answer = {"dry_run": is_dry_run, "items": [_as_json(one) for one in outcomes], "summary": counts}
        show(answer, output, str)
    for sentence in sentences:
        click.echo(f"{click.style('rejected', fg='red')} {clean(sentence)}", err=True)


def _lines(outcomes: Sequence[Applied], counts: Mapping[str, int], *, is_dry_run: bool) -> Iterator[str]:
    from horae.cli.apply.diff import painted

    for one in outcomes:
        if one.result == "refused":
            continue
        word = f"would be {one.result}" if is_dry_run and one.result != "unchanged" else one.result
        colored = click.style(word, fg=RESULT_COLORS[one.result]) if one.result in RESULT_COLORS else word
        later = "" if one.effective else " (not effective yet: a run may still start in the next few seconds)"
        yield f"{colored} {clean(str(one.team))}/{clean(str(one.name))}{later}"
        if is_dry_run:
            yield from painted(one.changes)
    parts = [f"{count} {COUNT_LABELS.get(name, name)}" for name, count in counts.items() if count or name != "not_tried"]
    yield ("dry run, nothing changed:" if is_dry_run else "") + ", ".join(parts)


def _sentences(one: Applied) -> Iterator[str]:
    for error in one.errors:
        if one.document is None:
            yield f"{one.team}/{one.name}: {error.message}"
        else:
            name = "" if one.name is None else f" {one.name}:"
            yield f"{one.document.at(error.path)}:{name} {error.message}"


def _as_json(one: Applied) -> Json:
    from horae.cli.apply.diff import MISSING

    answer: dict[str, Any] = {
        "result": one.result,
        "team": one.team,
        "name": one.name,
        "job_id": one.job_id,
        "version": one.version,
        "effective": one.effective,
    }
    if one.document is not None:
        answer |= {"file": one.document.file, "document": one.document.place}
    answer["changes"] = [
        {"path": change.path}
        | {name: value for name, value in (("old", change.old), ("new", change.new)) if value is not MISSING}
        for change in one.changes
    ]
    answer["errors"] = [{"path": error.path, "message": error.message} for error in one.errors]
    return answer
