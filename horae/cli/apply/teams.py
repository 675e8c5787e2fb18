"""Find the teams that manifests would create, and those that are misspellings."""

from collections import Counter
from collections.abc import Collection

from horae.cli.apply.documents import misspellings
from horae.cli.support.api import if_found
from horae_sdk import AsyncClient
from node.base.names import identifier_error
from node.interface.errors import Invalid
from statemachine.model.job_spec import DEFAULT_TEAM
from statemachine.model.limits import TEAM_LENGTH_MAX


async def check_teams(
    client: AsyncClient, used: Counter[str], known: Collection[str] = ()
) -> tuple[set[str], dict[str, Invalid]]:
    """Return the used teams that neither exist nor are `known`, and an error for those that misspell another of them.

    The server compares a name only with the teams that exist, so its answer would depend on the order of the writes.
    """
    names = [
        team for team in used if team not in (DEFAULT_TEAM, *known) and not identifier_error(team, TEAM_LENGTH_MAX)
    ]
    new = {team for team in names if await if_found(client.team(team)) is None}
    return new, dict(misspellings(used, {*known, *used} - new))
