"""The errors that a request can fail with. A class's docstring is its default message."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

from statemachine.store.errors import CorruptState


@dataclass(frozen=True, kw_only=True, slots=True)
class FieldError:
    """A validation error. `path` locates the field in the request, such as 'target.url'."""

    path: str
    message: str


class HoraeError(Exception):
    """The request failed."""

    status = 500
    definite = True
    """True if the request certainly had no effect. If False, it may have been applied, and is safe to retry."""

    def __init__(self, detail: str | None = None, errors: Sequence[FieldError] = ()) -> None:
        super().__init__(detail or type(self).__doc__)
        self.errors = tuple(errors)

    @classmethod
    def of_field(cls, path: str, message: str) -> Self:
        """Return an error about a single field, using `message` as the detail too."""
        return cls(f"{message[0].upper()}{message[1:]}.", errors=[FieldError(path=path, message=message)])


class Malformed(HoraeError):
    """The request is malformed."""

    status = 400


class Invalid(HoraeError):
    """Some fields are invalid."""

    status = 422


class Unauthorized(HoraeError):
    """Authentication is required. Send a token in the `Authorization: Bearer` header."""

    status = 401


class TargetNotGranted(HoraeError):
    """The team may not use this target type."""

    status = 403


class NotFound(HoraeError):
    """The resource was not found."""

    status = 404

    @staticmethod
    def of(kind: str, name: str) -> NotFound:
        """Return the error for a missing resource. Another team's resource gets it too, to hide that it exists."""
        return NotFound(f"There is no {kind} {name}.")


class LogElsewhere(NotFound):
    """The log is on the node that ran the attempt."""

    def __init__(self, detail: str, *, node: str) -> None:
        super().__init__(detail)
        self.node = node


class LogOnMembers(NotFound):
    """A worker ran the attempt. Each member that it was connected to has the log, or the start of it."""

    def __init__(self, detail: str, *, members: Sequence[str]) -> None:
        super().__init__(detail)
        self.members = members


class LogLost(NotFound):
    """The log no longer exists on the node that ran the attempt."""


class Conflict(HoraeError):
    """The request conflicts with the current state of the resource."""

    status = 409


class Fenced(Conflict):
    """Report rejected: the fencing token does not match the active attempt."""


class Quarantined(Conflict):
    """The job is quarantined after an internal error. Ask an admin to run `horae job release`."""


class AlreadyDeleted(Conflict):
    """An earlier request with this idempotency key wrote a job that has since been deleted. Use a new key."""


class UpgradeRequired(Conflict):
    """The request uses a feature that is available only after all nodes are upgraded."""


class PreconditionFailed(HoraeError):
    """The resource has changed since the version that the request names. Read it again and retry."""

    status = 412


class TooLarge(HoraeError):
    """The request exceeds the size limit."""

    status = 413


class Overloaded(HoraeError):
    """Too many requests are pending. Retry shortly."""

    status = 429


class Unavailable(HoraeError):
    """This node cannot reach a majority of the cluster; nothing was changed."""

    status = 503


class Rebuilding(Unavailable):
    """This node's database is damaged, and the node is rebuilding it from its peers. Use another node."""


class DataMissing(Unavailable):
    """No member that this node reaches has data. Check the disks' mounts. If no other has it, restore a backup."""


class LogStoreUnavailable(Unavailable):
    """The log store is unavailable. Retry later; the node's log has the cause."""


class DiskFull(HoraeError):
    """The disk is nearly full; nothing was changed. Delete data, or use a node with free space."""

    status = 507


class OutcomeUnknown(HoraeError):
    """The request timed out and may still be applied. Retry the same request to find out."""

    status = 503
    definite = False


def damage_error(cause: BaseException, *, write: bool) -> HoraeError | None:
    """Return the error for a request that met a damaged database, or None. A write may have been committed before."""
    if not isinstance(cause, CorruptState):
        return None
    return OutcomeUnknown(Rebuilding.__doc__) if write else Rebuilding()
