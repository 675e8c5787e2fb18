"""Who the members are at each index of this log. The journal tells it of every entry that comes and goes."""

from __future__ import annotations

import logging

from raftlog.base.config import Identity
from raftlog.base.errors import LogStartError
from raftlog.base.members import Members, decode_change
from raftlog.storage.meta import MetaStore

logger = logging.getLogger(__name__)


class Roster:
    """A change counts from the moment in which it is appended, committed or not, and is undone when its entry is cut
    off (trap 12). What it holds is written with the entries, so a start reads no log for it."""

    def __init__(self, meta: MetaStore) -> None:
        self._meta = meta
        self._changes = meta.member_changes()
        """(index, members), the oldest first: those in the log, and the last one before it."""
        self.founders: Members = {}
        """The members before any change."""

    def open(self, identity: Identity) -> None:
        """After the store was opened. Raises LogStartError for a member's store that is to be a learner's."""
        self.founders = {node: identity.addresses.get(node, kept) for node, kept in self._meta.founders().items()}
        if identity.learner and self._meta.joined() and identity.node in self.members:
            raise LogStartError(
                f"by its data directory {identity.node} is a member; a worker needs another id and an empty directory"
            )
        if not self.members.keys() <= {*identity.members} <= {*self.members, identity.node}:
            logger.warning(
                "the members are %s, whatever --peers says; see `horae cluster add`", ", ".join(self.members)
            )

    @property
    def members(self) -> Members:
        """Those among whom majorities are counted now."""
        return self._changes[-1][1] if self._changes else self.founders

    def changed_members_at(self, index: int) -> Members | None:
        """The members at an index that is in the log; None if they are the founders still."""
        for changed_index, members in reversed(self._changes):
            if changed_index <= index:
                return members
        return None

    def changes_after(self, index: int) -> bool:
        return bool(self._changes) and self._changes[-1][0] > index

    def heard_founders(self, founders: Members) -> None:
        """A new store takes the leader's word: whom it was started with says only where to ask."""
        if founders.keys() != self.founders.keys():
            self.founders = founders
            self._meta.put_founders(founders)

    def appended(self, index: int, payload: bytes) -> None:
        if (members := decode_change(payload)) is not None:
            self._keep([*self._changes, (index, members)])

    def truncated(self, from_index: int) -> None:
        self._keep([change for change in self._changes if change[0] < from_index])

    def trimmed(self, first_index: int) -> None:
        before = sum(index <= first_index for index, _ in self._changes)
        self._keep(self._changes[max(before - 1, 0) :])

    def installed(self, index: int, members: Members | None) -> None:
        """A copy of the state stands for all up to `index`; `members` is its sender's `changed_members_at`."""
        later = [change for change in self._changes if change[0] > index]
        self._keep(later if members is None else [(index, members), *later])

    def _keep(self, changes: list[tuple[int, Members]]) -> None:
        if changes != self._changes:
            self._changes = changes
            self._meta.put_member_changes(changes)
