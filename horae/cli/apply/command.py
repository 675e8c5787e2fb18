"""`horae job apply`: the cluster's jobs become what files say."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from horae.cli.support.api import CallRefused, call, server_option
from horae.cli.support.options import parse_tags
from horae.cli.support.output import Json, clean, output_option, show, wants_table
from horae.cli.support.progress import progress

if TYPE_CHECKING:
    from horae.cli.apply.execute import Applied
    from horae.cli.support.manifests import Document
    from httpapi.client.client import Client

PROGRESS_FROM = 20
"""Documents from which on a bar shows how far it is."""
RESULT_COLORS = {"created": "green", "updated": "yellow", "pruned": "red", "refused": "red"}


@click.command()
@click.option("-f", "--file", "files", multiple=True, required=True, metavar="FILE|DIR|-", help="May be repeated.")
@click.option("-R", "--recursive", is_flag=True, help="Folders with the folders in them.")
@click.option("--team", help="Whose jobs they are that do not say it; with --prune, whose jobs are deleted.")
@click.option("--dry-run", "--diff", is_flag=True, help="Change nothing; show what would be, field by field.")
@click.option("--prune", is_flag=True, help="Delete jobs of --team, or with --label, that are in none of the files.")
@click.option("-l", "--label", "labels", multiple=True, metavar="NAME=VALUE", help="Of what --prune may delete.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask before jobs are deleted.")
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
    """Make jobs what files say: create those that are not there, update those that differ, leave the others alone.

    A file has one or many jobs as YAML or JSON, with the fields of POST /v1/jobs; a job is known by its team and name.
    What a file leaves out gets its default. `state: paused` makes a paused job; without `state`, a paused job stays so.
    One that is refused does not hold up the others; the exit code is 1 then.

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
        raise click.UsageError("-f: there is no job in what is given.")
    outcomes: list[Applied] = []
    told = True
    try:
        _work(server, documents, outcomes, team=team, is_dry_run=dry_run)
        if prune:
            told = _prune(
                server, documents, outcomes, faults, team=team, labels=selector, is_dry_run=dry_run, is_sure=yes
            )
    finally:
        _report(outcomes, faults, output, is_dry_run=dry_run, in_all=len(documents))
    if faults or not told or any(one.result == "refused" for one in outcomes):
        raise SystemExit(CallRefused.exit_code)


def apply_documents(server: str, documents: Sequence[Document], faults: Sequence[str], output: str | None) -> None:
    """Apply what was made of something else, with a sentence for each part that became nothing. Exits with 1 if a part
    is refused."""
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
            raise click.UsageError("--label says what --prune may delete, and there is no --prune.")
        return
    if not labels and team is None:
        raise click.UsageError("--prune deletes: say whose jobs, with --team, or which, with --label.")
    if not yes and ("-" in files or not sys.stdin.isatty()):
        raise click.UsageError("--prune asks before it deletes, and there is nobody to ask: give --yes, or --dry-run.")


def _work(
    server: str, documents: Sequence[Document], outcomes: list[Applied], *, team: str | None, is_dry_run: bool
) -> None:
    """Fills `outcomes` in the order of the files, also with what was done until nobody answered any more."""
    from horae.cli.apply.execute import Work
    from node.base.clock import SystemClock

    found: dict[int, Applied] = {}

    async def work(client: Client) -> None:
        with progress("applying", len(documents), least=PROGRESS_FROM) as told:
            await Work(
                client=client,
                documents=documents,
                team=team,
                now_ms=SystemClock().wall_ms(),
                is_dry_run=is_dry_run,
                told=told,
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
    """Delete what no file has, if that is certain and confirmed; whether it was not held back."""
    from horae.cli.apply.diff import key_of
    from horae.cli.apply.execute import jobs_to_prune, prune, pruned

    unnamed = [document for document in documents if key_of(document.body, team) is None]
    if faults or unnamed:
        click.echo("Nothing is pruned: what cannot be read may be what would be deleted.", err=True)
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
        if not click.confirm(f"Delete {len(jobs)} jobs that are in none of the files?", err=True):
            click.echo("Nothing is pruned.", err=True)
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
        click.echo(f"{click.style('refused', fg='red')} {clean(sentence)}", err=True)


def _lines(outcomes: Sequence[Applied], counts: Mapping[str, int], *, is_dry_run: bool) -> Iterator[str]:
    from horae.cli.apply.diff import painted

    for one in outcomes:
        if one.result == "refused":
            continue
        word = f"would be {one.result}" if is_dry_run and one.result != "unchanged" else one.result
        colored = click.style(word, fg=RESULT_COLORS[one.result]) if one.result in RESULT_COLORS else word
        later = "" if one.effective else " (not effective yet: a run may still start for a few seconds)"
        yield f"{colored} {clean(str(one.team))}/{clean(str(one.name))}{later}"
        if is_dry_run:
            yield from painted(one.changes)
    parts = [f"{count} {name.replace('_', ' ')}" for name, count in counts.items() if count or name != "not_tried"]
    yield ("nothing was done; there would be: " if is_dry_run else "") + ", ".join(parts)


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
