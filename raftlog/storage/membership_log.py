"""The membership at each log index. The journal reports every append, truncation and compaction to it."""

import logging

from raftlog.base.config import Identity
from raftlog.base.errors import LogStartError
from raftlog.base.members import Members, decode_change
from raftlog.storage.meta import MetaStore

logger = logging.getLogger(__name__)


class MembershipLog:
    """The history of membership changes.

    A change takes effect when it is appended, before it is committed, and is reverted if its entry is truncated. The
    history is stored in the same transaction as the entries, so startup does not scan the log.
    """

    def __init__(self, meta: MetaStore) -> None:
        self._meta = meta
        self._changes = meta.member_changes()
        """The (index, members) of each membership change, oldest first. Of compacted changes, only the last is kept."""
        self.initial_members: Members = {}
        """The members before any change."""

    def open(self, identity: Identity) -> None:
        """Load the initial members. Raises LogStartError if a learner starts with a voting member's data directory."""
        self.initial_members = {
            node: identity.addresses.get(node, kept) for node, kept in self._meta.initial_members().items()
        }
        if identity.learner and self._meta.joined() and identity.node in self.members:
            raise LogStartError(
                f"the data directory shows that {identity.node} is a member; "
                "a worker needs a different node ID and an empty directory"
            )
        if not self.members.keys() <= {*identity.members} <= {*self.members, identity.node}:
            logger.info("the stored membership (%s) takes precedence over --peers", ", ".join(self.members))

    @property
    def members(self) -> Members:
        """The members that currently count toward a quorum."""
        return self._changes[-1][1] if self._changes else self.initial_members

    def changed_members_at(self, index: int) -> Members | None:
        """Return the members at a retained index, or None if they are still the initial members."""
        for changed_index, members in reversed(self._changes):
            if changed_index <= index:
                return members
        return None

    def changes_after(self, index: int) -> bool:
        return bool(self._changes) and self._changes[-1][0] > index

    def adopt_initial_members(self, initial_members: Members) -> None:
        """Adopt the leader's initial members. On a new store, the configured peers are only addresses to dial."""
        if initial_members.keys() != self.initial_members.keys():
            self.initial_members = initial_members
            self._meta.put_initial_members(initial_members)

    def appended(self, index: int, payload: bytes) -> None:
        if (members := decode_change(payload)) is not None:
            self._keep([*self._changes, (index, members)])

    def truncated(self, from_index: int) -> None:
        self._keep([change for change in self._changes if change[0] < from_index])

    def compacted(self, first_index: int) -> None:
        before = sum(index <= first_index for index, _ in self._changes)
        self._keep(self._changes[max(before - 1, 0) :])

    def installed(self, index: int, members: Members | None) -> None:
        """Replace the history up to a snapshot's `index` with its `members`, which is None if they never changed."""
        later = [change for change in self._changes if change[0] > index]
        self._keep(later if members is None else [(index, members), *later])

    def _keep(self, changes: list[tuple[int, Members]]) -> None:
        if changes != self._changes:
            self._changes = changes
            self._meta.put_member_changes(changes)
