"""The result of applying a document or pruning a job."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Literal

import msgspec

from horae.cli.apply.documents import JOB, key_of, kind_of
from horae.cli.apply.writes import errors_of
from horae.cli.support.manifests import Document
from horae.cli.support.output import Json
from horae_sdk import NoQuorum, Refused
from httpapi.formats.job_definition import MISSING, Change
from node.interface.errors import FieldError, Invalid

Result = Literal["created", "updated", "unchanged", "completed", "skipped", "pruned", "refused"]


class ApplyResult(msgspec.Struct, frozen=True, kw_only=True):
    """A result. `document` is None for a job that the files do not define.

    If `effective` is False, a run of the previous definition may still start in the next few seconds.
    """

    document: Document | None
    team: str | None
    name: str | None
    result: Result
    kind: str = JOB
    job_id: str | None = None
    version: int | None = None
    changes: Sequence[Change] = ()
    kept: Sequence[Change] = ()
    """The differences from the file that stay: a group's pause, or a job's pause or resume since `state` changed."""
    errors: Sequence[FieldError] = ()
    effective: bool = True
    effects: Json = msgspec.field(default_factory=dict)
    warnings: Sequence[str] = ()
    replaces: str | None = None
    """The job of another team whose progress and pause a new job has taken over. Only --prune deletes it."""

    @property
    def is_drift(self) -> bool:
        """Whether the cluster differed from the files. A file without `state` allows either."""
        return self.result in ("created", "updated", "pruned") or any(one.new is not MISSING for one in self.kept)


class Results(dict[int, ApplyResult]):
    """The results so far, by the index of their document."""

    def __init__(self, documents: Sequence[Document]) -> None:
        super().__init__()
        self.documents = documents

    def record(self, number: int, result: Result, **fields: Any) -> None:
        document = self.documents[number]
        team, name = key_of(document) or (None, None)
        self[number] = ApplyResult(
            document=document, kind=kind_of(document), team=team or None, name=name, result=result, **fields
        )

    def refuse(self, number: int, rejected: Invalid | Refused, changes: Sequence[Change] = ()) -> None:
        """Record a rejection, and the changes that were attempted."""
        self.record(number, "refused", errors=errors_of(rejected), changes=changes)

    @contextmanager
    def rejections(self, number: int, changes: Sequence[Change] = ()) -> Iterator[None]:
        """Record an error about a document as its result."""
        try:
            yield
        except NoQuorum:
            raise
        except (Invalid, Refused) as rejected:
            self.refuse(number, rejected, changes)
