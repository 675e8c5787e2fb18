"""Team requests and usage."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

import msgspec

from statemachine.model.fields import doc
from statemachine.model.job_spec import KeepDays, KeepRuns, Notify
from statemachine.model.limits import INT_MAX, WEIGHT_MAX
from statemachine.model.records import Team
from statemachine.model.targets import TargetType


class TeamRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A team's settings. Omitted fields are reset to their defaults."""

    max_concurrent: Annotated[
        int | None,
        doc("Maximum number of runs claimed at once. Unlimited by default.", "Concurrent run quota", ge=0, le=INT_MAX),
    ] = None
    weight: Annotated[int, doc("Share of contended slots, relative to other teams.", "Weight", ge=1, le=WEIGHT_MAX)] = 1
    max_jobs: Annotated[
        int | None, doc("Maximum number of jobs. Unlimited by default.", "Job quota", ge=0, le=INT_MAX)
    ] = None
    notify: Annotated[Notify | None, doc("Default notification settings for the team's jobs.", "Notifications")] = None
    keep_runs: KeepRuns = None
    keep_days: KeepDays = None
    target_types: Annotated[
        tuple[TargetType, ...] | None,
        doc(
            "Target types allowed besides noop. Defaults to http if tokens are required, otherwise all types.",
            "Target types",
        ),
    ] = None
    namespaces: Annotated[
        tuple[str, ...] | None,
        doc(
            "Kubernetes namespaces allowed, or `*` for all. Defaults to none if tokens are required, otherwise all.",
            "Namespaces",
            max_items=256,
            item_length=63,
        ),
    ] = None


@dataclass(frozen=True, kw_only=True, slots=True)
class TeamView:
    """A team's settings (version 0 for the defaults), its number of jobs, and its number of claimed runs."""

    team: Team
    jobs: int
    held: int
