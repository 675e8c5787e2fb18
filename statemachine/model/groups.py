"""Concurrency groups: limits that several jobs of a team share. See "Concurrency groups" in DESIGN.md."""

import math
import re
from typing import Annotated

import msgspec

from statemachine.model.cluster_version import OMIT_DEFAULT, since
from statemachine.model.fields import doc
from statemachine.model.limits import GROUP_BACKOFF_STEP_MS, GROUP_NAME_LENGTH_MAX, GROUP_WINDOW_MS

GROUP_NAME_RULE = f"1 to {GROUP_NAME_LENGTH_MAX} letters, digits, '.', '_' or '-', starting with a letter or digit"
_NAME = re.compile(rf"[0-9A-Za-z][0-9A-Za-z._-]{{0,{GROUP_NAME_LENGTH_MAX - 1}}}")


def is_group_name(name: str) -> bool:
    """Return whether the name follows GROUP_NAME_RULE."""
    return _NAME.fullmatch(name) is not None


class GroupSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a concurrency group."""

    max_concurrent: Annotated[
        int | None,
        doc("Maximum attempts in progress at once. Defaults to no limit.", "Concurrent attempts", ge=1, le=1_000_000),
    ] = None
    max_per_s: Annotated[
        float | None,
        doc("Maximum attempts started per second. Defaults to no limit.", "Starts per second", ge=0.0001, le=10_000),
    ] = None
    paused: Annotated[bool, doc("Start no attempts. Runs wait until the group is resumed.", "Paused")] = False


class Group(GroupSpec, frozen=True, kw_only=True, omit_defaults=True):
    """A stored group: its settings and its use of them."""

    team: str
    name: str
    version: int = 1
    updated_ms: int = 0
    resumed_ms: int = 0
    running: int = 0
    """Claims and detached attempts. With `max_per_s`, it includes the claims for the next second."""
    waiting: int = 0
    """Runs in the group's queue. It includes ticks that were fired shortly before they are due."""
    claimed_us: int = 0
    """The start time given to the last claim under `max_per_s`, in Unix microseconds."""
    claimed_token: int = 0
    previous_us: int = 0
    """The fencing token of that claim, and the value that `claimed_us` returns to if the claim is withdrawn."""
    offered_us: int = 0
    """The expected start time of the last run that moved to the ready queue."""
    backoff: int = 0
    backoff_ms: int = 0
    """The backoff level, and when a missed start window last raised it."""
    backoff_without_lead: Annotated[int, OMIT_DEFAULT] = 0
    """The levels that are due to claims that reached their node in time. Earlier offers would not have helped them."""
    punctual_ms: Annotated[int, OMIT_DEFAULT] = 0
    """When a run last turned out not to need its longer window. The misses before that are forgotten."""
    wake_ms: int | None = None
    """The time of its row in `group_timers`: when the next run can leave its queue."""
    joining: Annotated[int, since(8)] = 0
    """Jobs that have joined the group, and whose attempts a walk has yet to count in `running`."""

    def backoff_at(self, now_ms: int) -> int:
        """Return the current backoff level. At level n, offers are 2^n ms apart."""
        level = self.backoff - abs(now_ms - self.backoff_ms) // GROUP_BACKOFF_STEP_MS
        return 0 if self.max_per_s is None else max(level, 0)

    def lead_at(self, now_ms: int) -> int:
        """Return by how many start windows the backoff makes offers earlier. Their claims hold places meanwhile."""
        return max(self.backoff_at(now_ms) - self.backoff_without_lead, 0)

    def first_start_ms(self, now_ms: int) -> int:
        """Return the earliest start time that a claim made now is expected to meet."""
        return now_ms + self.lead_at(now_ms) * GROUP_WINDOW_MS

    @property
    def is_open(self) -> bool:
        """Whether `paused` and `max_concurrent` allow another claim."""
        has_room = self.max_concurrent is None or (self.running < self.max_concurrent and not self.joining)
        return has_room and not self.paused

    @property
    def interval_us(self) -> int:
        """The time between two starts, or 0 without `max_per_s`."""
        return 0 if self.max_per_s is None else math.ceil(1_000_000 / self.max_per_s)

    @property
    def next_offer_us(self) -> int:
        """The earliest start time for the next run in the group's queue."""
        return 0 if self.max_per_s is None else max(self.claimed_us, self.offered_us) + self.interval_us
