"""Errors of the replicated log."""


def other_cluster(peer: str, theirs: str, ours: str) -> str:
    """Return the message for a peer that belongs to another cluster."""
    return (
        f"cluster ID mismatch: {peer} belongs to cluster {theirs}, but this node belongs to {ours}; delete no data "
        "directory, and run `horae doctor` to compare the clusters"
    )


class LogError(Exception):
    """Base class of log errors. `definite` is true if the operation certainly had no effect and never will."""

    definite = True


class CommandTooLarge(LogError):
    """A command is larger than `command_bytes_max`."""


class LogOverloaded(LogError):
    """A limit on pending proposals or reads was reached, or the Raft process does not respond."""


class DiskFull(LogError):
    """This node, or too many members, is low on disk space."""


class LogClosed(LogError):
    """The log is shutting down or the Raft process has died. The command was not sent."""


class NoQuorum(LogError):
    """No quorum confirmed the read index in time."""


class MembershipChangeRejected(LogError):
    """The membership change is invalid or unsafe. The message gives the reason and a suggestion."""


class MembershipChangeBusy(LogError):
    """The membership cannot change right now: this node is not the leader, or another change is in progress."""


class OutcomeUnknown(LogError):
    """No result arrived in time. The command may have been committed, or may still be."""

    definite = False


class LogStartError(LogError):
    """The log cannot start, for example because the data belongs to another cluster or has an unknown format."""


class LogHalted(LogError):
    """The Raft process exits because its release does not support the data's version. The data is intact."""


class MessageRejected(LogError):
    """A peer sent an invalid message. The message had no effect, and the connection must be closed."""


class LogCorrupted(LogError):
    """Data read from disk differs from what was written. The process must exit, and the node rebuilds itself."""

    definite = False


class LogFatalError(LogError):
    """An invariant was violated or a tick failed. The process must exit without committing the tick."""

    definite = False
