"""Apply the manifests of teams, calendars and groups."""

from collections.abc import Sequence
from http import HTTPStatus

from horae.cli.apply.diff import has_secret
from horae.cli.apply.documents import TEAM, kind_of
from horae.cli.apply.resources import Resource, read_resource
from horae.cli.apply.results import Result, Results
from horae.cli.apply.writes import TRIES_MAX, VERSION_CONFLICT, DryRun
from horae.cli.support.changes import changed_credentials, raise_problem, try_steps
from horae_sdk import AsyncClient, Refused
from node.interface.errors import Invalid


async def apply_resources(
    client: AsyncClient, numbers: Sequence[int], results: Results, dry_run: DryRun | None
) -> None:
    """Apply documents, teams first. A dry run tries all writes together, so that limits count all of them."""
    changed = {}
    for number in sorted(numbers, key=lambda number: kind_of(results.documents[number]) != TEAM):
        with results.rejections(number):
            resource = read_resource(results.documents[number])
            await _apply(client, resource, number, results, is_dry_run=dry_run is not None)
            if results[number].result in ("created", "updated"):
                changed[number] = resource
    if dry_run is None:
        return
    tried = await try_steps(client, [resource.step for resource in changed.values()])
    for number, result in zip(changed, tried, strict=True):
        with results.rejections(number, results[number].changes):
            raise_problem(result)
            dry_run.resources.append(changed[number])


async def _apply(client: AsyncClient, resource: Resource, number: int, results: Results, *, is_dry_run: bool) -> None:
    for _ in range(TRIES_MAX):
        current = await resource.get(client)
        if current is None and await resource.is_foreign_team(client):
            return results.record(number, "skipped")
        changes = resource.diff(current)
        if current is not None and has_secret(resource.definition):
            changes += changed_credentials(*await try_steps(client, [resource.step]))
        version = 0 if current is None else current["version"]
        result: Result = "created" if current is None else "updated" if changes else "unchanged"
        is_needed = current is None or changes or resource.may_differ_unseen(current)
        with results.rejections(number, changes):
            resource.check_nothing_is_lost(changes)
            try:
                if is_needed and not is_dry_run:
                    version = (await resource.put(client, version))["version"]
            except Refused as rejected:
                if rejected.status == VERSION_CONFLICT:
                    continue
                if (rejected.status, result) != (HTTPStatus.FORBIDDEN, "unchanged"):
                    raise
            results.record(number, result, version=version or None, changes=changes, kept=resource.kept(current))
        return None
    raise Invalid.of_field("", "keeps being modified concurrently; try again")
