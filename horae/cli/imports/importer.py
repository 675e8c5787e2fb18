"""The steps that all import commands share: validate the entries, apply them, prune, and report."""

import copy
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from executor.base.credentials import without_credentials
from executor.base.run_values import escape_run_values
from horae.cli.apply.diff import PLACEHOLDER_ID
from horae.cli.imports.entry import DEFAULT_CLUSTER, Imported, Outcome, Scope
from horae.cli.imports.options import ImportOptions
from horae.cli.imports.reconcile import Reconciler, desired_job, error_lines, name_duplicates, origin_key
from horae.cli.imports.report import report
from horae.cli.imports.secrets import note_placeholders, refer_to_secrets, store_secrets
from horae.cli.support.api import ClusterUnavailable, CommandFailed, call
from horae.cli.support.manifests import (
    Document,
    ManifestError,
    file_path,
    files_in_subfolders,
    manifest_files,
    read_manifests,
)
from horae.cli.support.output import sanitize
from node.base.clock import SystemClock
from node.base.wording import plural
from node.cron.schedule import compile_schedule, instant_text, pin_tzdata
from node.cron.zones import LAST_S
from node.interface.errors import Invalid
from node.interface.placeholders import PLACEHOLDER

TICKS_SHOWN = 2


def run_import(imported: Sequence[Imported], options: ImportOptions, *, noun: str, scope: Scope | None = None) -> None:
    """Import the entries, which `noun` names in messages. Exits with 1 if one is rejected or has a conflict.

    YAML output changes no job. A dry run only previews the entries if the cluster is unavailable.
    """
    if options.prune and options.output == "yaml":
        raise click.UsageError("--prune cannot be used with -o yaml, which changes nothing.")
    if options.prune and not (options.yes or options.dry_run or sys.stdin.isatty()):
        raise click.UsageError("--prune needs confirmation, but input is not interactive. Pass --yes or --dry-run.")
    pin_tzdata()
    scope, now_ms = scope or Scope(), SystemClock().wall_ms()
    if options.store_secrets:
        refer_to_secrets(imported)
    outcomes = _validate(imported, scope, now_ms)
    try:
        if options.output == "yaml":
            name_duplicates(outcomes)
            note_placeholders(imported)
            _store_secrets(outcomes, options)
        else:
            _apply(outcomes, options, scope)
    finally:
        report(outcomes, options)
    if not imported:
        click.echo(f"Nothing to import: no {noun} found.", err=True)
    if _has_errors(outcomes):
        raise SystemExit(CommandFailed.exit_code)


def read_input(
    files: Sequence[str], options: ImportOptions, *, is_recursive: bool = False, is_kubernetes: bool = False
) -> list[Document]:
    """Read YAML or JSON input. Raises UsageError if it is unreadable, or too incomplete to prune by."""
    documents, errors = read_manifests(
        files, is_recursive=is_recursive, is_kubernetes=is_kubernetes, may_be_empty=not options.prune
    )
    try:
        if options.prune and not is_recursive and (below := files_in_subfolders(files)):
            errors.append(f"{below[0]} is in a subfolder and was not read, so nothing was pruned. Import it as well.")
    except ManifestError as error:
        errors.append(str(error))
    if errors:
        raise click.UsageError("\n".join(errors))
    return documents


def run_cluster_import(
    imported: Sequence[Imported], options: ImportOptions, *, noun: str, files: Sequence[str]
) -> None:
    """Import the entries of `files` that are identified by their name in a cluster, as `run_import` does.

    Without --source, two inputs may come from different clusters, so each can change only its own jobs.
    """
    for entry in imported:
        entry.origin = file_path(entry.file)
        entry.aliases = [origin_key(entry.origin, entry.key)] if entry.origin else []
        if options.source is None:
            if options.prune and entry.origin is None:
                raise click.UsageError("--prune requires --source to identify input that is read from a pipe.")
            entry.update_error = (
                "that job may come from another cluster. "
                f"Pass --source {DEFAULT_CLUSTER} to update it, or another --source to add a second one"
            )
    named = {path for file in files if (path := file_path(file))}
    unread = {other for path in named for other in _neighbours(path)} - named - {entry.origin for entry in imported}
    run_import(imported, options, noun=noun, scope=Scope(unread=sorted(unread)))


def _neighbours(path: str) -> list[str]:
    try:
        return manifest_files(str(Path(path).parent), False)
    except ManifestError:
        return []


def _validate(imported: Sequence[Imported], scope: Scope, now_ms: int) -> list[Outcome]:
    """Validate the jobs as the server would, and describe their schedules."""
    outcomes = []
    first: dict[tuple[str, str, str], Imported] = {}
    for entry in imported:
        body = entry.body or {}
        entry.text = without_credentials(entry.text, PLACEHOLDER)
        if "target" in body:  # In another scheduler, such text is literal or shell syntax.
            body["target"] = escape_run_values(body["target"])
        team = str(body.get("team", scope.team))
        earlier = first.setdefault((team, entry.source, entry.key), entry)
        if entry.key and earlier is not entry:
            entry.errors.append(f"duplicate entry, already defined in {earlier.where}")
        if not entry.errors:
            try:
                _describe(entry, now_ms)
            except Invalid as invalid:
                entry.errors += error_lines(invalid)
        outcomes.append(Outcome(entry=entry, team=team, name=body.get("name"), errors=list(entry.errors)))
        if entry.errors:
            outcomes[-1].result = "refused"
    return outcomes


def _describe(entry: Imported, now_ms: int) -> None:
    assert entry.body is not None
    desired = desired_job(entry, entry.body.get("name"))
    schedule = compile_schedule(desired.schedule, PLACEHOLDER_ID)
    entry.description = schedule.describe()
    entry.ticks = [instant_text(tick_ms) for tick_ms in schedule.between(now_ms, LAST_S * 1000, TICKS_SHOWN)]


def _has_errors(outcomes: Sequence[Outcome]) -> bool:
    return any(item.result in ("refused", "conflict") for item in outcomes)


def _apply(outcomes: list[Outcome], options: ImportOptions, scope: Scope) -> None:
    def reconcile(items: list[Outcome], options: ImportOptions) -> None:
        call(options.server, lambda client: Reconciler(client=client, options=options).apply(items, scope))

    if options.prune and not options.dry_run:
        reconcile(trial := copy.deepcopy(outcomes), replace(options, dry_run=True))
        if _has_errors(trial):
            outcomes[:] = [
                tried if _has_errors([tried]) else item for item, tried in zip(outcomes, trial, strict=False)
            ]
            click.echo("Nothing was pruned or changed, because of the errors below.", err=True)
            return
    _store_secrets(outcomes, options)
    try:
        reconcile(outcomes, options)
    except ClusterUnavailable:
        if not options.dry_run:
            raise
        name_duplicates(outcomes)
        click.echo("The cluster is unavailable, so the entries were not compared with existing jobs.", err=True)
    gone = [item for item in outcomes if item.result == "disappeared"]
    if options.prune and gone and _may_prune(outcomes, gone, options):
        call(options.server, lambda client: Reconciler(client=client, options=options).prune(gone))


def _store_secrets(outcomes: Sequence[Outcome], options: ImportOptions) -> None:
    if not options.dry_run:
        store_secrets(outcomes, options.server)


def _may_prune(outcomes: Sequence[Outcome], gone: Sequence[Outcome], options: ImportOptions) -> bool:
    if _has_errors(outcomes):
        click.echo("Nothing was pruned, because of the errors below.", err=True)
        return False
    if options.yes or options.dry_run:
        return True
    for item in gone:
        click.echo(f"  - {sanitize(item.team)}/{sanitize(str(item.name))}", err=True)
    jobs = plural(len(gone), "job whose entry has", "jobs whose entries have")
    return click.confirm(f"Delete {jobs} disappeared?", err=True)
