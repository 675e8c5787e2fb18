"""What the parts of the scoped scheduler share: which team the caller speaks for, and what follows from it."""

from __future__ import annotations

from httpapi.wire.problem import Forbidden
from node.interface import CALLER, NotFound, Scheduler


class TeamScope:
    """Over `inner`, for whoever is the caller then."""

    def __init__(self, inner: Scheduler) -> None:
        self.inner = inner

    @property
    def own_team(self) -> str | None:
        """None: the caller speaks for all teams."""
        caller = CALLER.get()
        return None if caller is None else caller.team

    def check_team(self, team: str | None) -> None:
        """Raises Forbidden for what is to belong to another team, or to none."""
        own = self.own_team
        if own is not None and team != own:
            raise Forbidden(
                f"The token is for team {own}, not {team or 'all teams'}. Set team to {own} (--team {own})."
            )

    def narrowed(self, team: str | None) -> str | None:
        """The team that a list is of. Raises Forbidden for another one's."""
        own = self.own_team
        if team is not None:
            self.check_team(team)
        return team if own is None else own

    async def check_job(self, job_id: str) -> None:
        """Raises NotFound for a live job of another team, as for one that is not there."""
        own = self.own_team
        if own is not None and (await self.inner.job(job_id))[0].job.team != own:
            raise no_job(job_id)

    async def check_run(self, run_id: str) -> None:
        """The same for a run. A run's team never changes, so this node's own copy will do if it has the run: logs are
        read without a quorum, too."""
        own = self.own_team
        if own is None:
            return
        try:
            run, _ = await self.inner.run(run_id, consistency="local")
        except NotFound:
            run, _ = await self.inner.run(run_id)
        if run.team != own:
            raise no_run(run_id)


def no_job(job_id: str) -> NotFound:
    return NotFound(f"There is no job {job_id}.")


def no_run(run_id: str) -> NotFound:
    return NotFound(f"There is no run {run_id}.")
