"""Select jobs by name, by label or all at once."""

import functools
from collections.abc import Callable
from typing import Any, NamedTuple

import click

from horae.cli.support.api import CommandFailed, find_job, for_each
from horae.cli.support.completers import complete_jobs, complete_teams
from horae.cli.support.options import selector_option
from horae.cli.support.output import Json
lazy from horae_sdk import AsyncClient


class Selection(NamedTuple):
    """The jobs in `names` or, if there are none, all jobs of `team` that match `selector`."""

    names: tuple[str, ...]
    selector: tuple[str, ...]
    team: str | None
    is_all: bool
    """Whether --all was given."""

    async def jobs(
        self, client: AsyncClient, on_unknown: Callable[[str, str], None] | None = None, *, is_brief: bool = False
    ) -> list[Json]:
        """Return the selected jobs, each once, in the order of `names` or else by team and name.

        An unknown or ambiguous name is passed to `on_unknown` with the error message, or else raises CommandFailed.
        With `is_brief`, a job may have only the fields of its summary.
        """
        if not self.names:
            listing = client.job_summaries if is_brief else client.all_jobs
            jobs: list[Json] = [job async for job in listing(team=self.team, label=self.selector)]
            return sorted(jobs, key=lambda job: (job["team"], job["name"]))
        found: dict[str, Json] = {}

        async def find(name: str) -> None:
            try:
                found[name] = await find_job(client, name, self.team)
            except CommandFailed as error:
                if on_unknown is None:
                    raise
                on_unknown(name, error.message)

        await for_each(self.names, find)
        return list({found[name]["job_id"]: found[name] for name in self.names if name in found}.values())


def selection_options(*, team_selects_all: bool = False) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Add job names, --selector, --all and --team to a command, which receives them as `selection`.

    Unless `team_selects_all` is set, --team alone is an error, so that an empty shell variable in place of a job name
    cannot select a whole team.
    """

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @click.argument("names", metavar="[NAME|ID]...", nargs=-1, shell_complete=complete_jobs)
        @selector_option
        @click.option("--all", "every", is_flag=True, help="Select all jobs, or all jobs of --team.")
        @click.option("--team", shell_complete=complete_teams, help="Select only jobs of this team.")
        @functools.wraps(command)
        def with_selection(
            names: tuple[str, ...], selector: tuple[str, ...], every: bool, team: str | None, **options: Any
        ) -> None:
            if "" in (*names, team):
                raise click.UsageError("A job name or --team is empty.")
            ways = sum(map(bool, (names, selector, every)))
            if ways > 1 or not (ways or (team and team_selects_all)):
                whole_team = f" To select the whole team, use --all --team {team}." if team and not ways else ""
                raise click.UsageError(f"Specify exactly one of: job names, -l SELECTOR, --all.{whole_team}")
            command(selection=Selection(tuple(dict.fromkeys(names)), selector, team, every), **options)

        return with_selection

    return decorate
