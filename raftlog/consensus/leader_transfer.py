"""Leadership transfer state."""

from __future__ import annotations

from raftlog.base.interface import LogStatus


class LeaderTransfer:
    """A leadership transfer.

    While it is in progress, the leader appends nothing so that the target can catch up. It ends when the leader steps
    down, or on timeout, after which the leader resumes.
    """

    def __init__(self) -> None:
        self.target: str | None = None
        """The follower to transfer to, or None if no transfer is in progress."""
        self.timeout_now_sent = False
        """True once the target has been told to campaign. This is not repeated: it campaigns immediately or never."""
        self.ends_at = float("inf")

    def start(self, target: str, ends_at: float) -> None:
        self.target, self.timeout_now_sent, self.ends_at = target, False, ends_at

    def end(self) -> None:
        self.target, self.ends_at = None, float("inf")

    def in_progress(self) -> bool:
        return self.target is not None


def check_transferee(status: LogStatus, to: str | None) -> None:
    """Raise ValueError unless `to` is None or another member."""
    if to is not None and (to == status.node or to not in status.members):
        raise ValueError(f"{to!r} is not another member (members: {', '.join(status.members)})")
