"""Converted entries, which are the input of `run_import`, and their import results."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from horae.cli.apply.diff import DesiredJob
    from httpapi.formats.job_definition import Change

DEFAULT_CLUSTER = "default"
"""The --source of Kubernetes and Dkron jobs that were imported without one."""

Result = Literal[
    "created", "updated", "unchanged", "completed", "conflict", "disappeared", "pruned", "refused", "not_tried"
]


@dataclass(kw_only=True, eq=False)
class Imported:
    """A converted entry: a job, or the reasons for rejecting it."""

    file: str
    line: int
    text: str
    """The entry as it is shown in messages, such as a crontab line or "CronJob report"."""
    source: str
    """Identifies the collection that the entry belongs to, such as `crontab:web1:/etc/cron.d/shop`."""
    key: str
    """Identifies the entry within its source, whatever its position. It is stored, so it must not hold a secret.

    It is empty if the entry is unreadable.
    """
    aliases: Sequence[str] = ()
    """Less specific keys, in order, that recognise the entry after a change to its key."""
    former_keys: Sequence[str] = field(default=(), repr=False)
    """The key and aliases that 0.6.0 stored. They cover credentials, so they are only compared."""
    body: dict[str, Any] | None = None
    """A manifest for `horae job apply`. Its name is the preferred one, and gets a suffix if it is taken."""
    notes: list[str] = field(default_factory=list)
    """Differences in behaviour that the user should know about."""
    errors: list[str] = field(default_factory=list)
    update_error: str | None = None
    """Set if unrelated inputs can share the source. The entry is rejected with it instead of updating a job."""
    origin: str | None = None
    """The absolute path of its file. Despite `update_error`, a file may update or prune the jobs that came from it."""
    secrets: dict[str, str] = field(default_factory=dict, repr=False)
    """The values that --store-secrets has taken out of `body`, by the names of their secrets."""
    desired: DesiredJob | None = field(default=None, repr=False)
    """The validated `body`, under the name that was last asked for. Whoever changes `body` resets it."""
    description: str = ""
    ticks: Sequence[str] = ()

    @property
    def where(self) -> str:
        return f"{self.file}:{self.line}"


@dataclass(frozen=True, kw_only=True, slots=True)
class Scope:
    """The jobs that the input replaces, besides those of its entries' sources and teams."""

    sources: Sequence[str] = ()
    """Sources that were read completely, even if they are empty. A final slash selects the sources in a folder."""
    team: str = "default"
    run_on: Mapping[str, str] = frozendict()
    """The machine that the input came from. Jobs that were imported with other node tags belong to another input."""
    unread: Sequence[str] = ()
    """Sources and absolute paths of the files next to the input that were not read. Their jobs are left alone."""


@dataclass(kw_only=True, eq=False)
class Outcome:
    """The actual or dry-run result for an entry, or for a job whose entry has disappeared."""

    entry: Imported | None
    team: str
    name: str | None
    result: Result = "not_tried"
    job: Mapping[str, Any] | None = None
    """The job as the API listed it, with the result of its write."""
    changes: Sequence[Change] = ()
    kept: Sequence[str] = ()
    """Fields that keep a value that was edited after the previous import."""
    conflicts: Sequence[Change] = ()
    """Fields that changed both in the job (`old`) and in the source (`new`)."""
    errors: list[str] = field(default_factory=list)
