"""Send writes only once the open transactions have committed."""

from collections.abc import Callable, Sequence
from functools import partial

from asgiref.sync import sync_to_async
from django.db import connections

from horae_sdk.errors import ClientError
from horae_sdk.tasks.sender import Sender
from horae_sdk.tasks.writes import Write


def open_transactions() -> set[str]:
    """Return the aliases of the databases on which this thread is inside `atomic()`."""
    return {one.alias for one in connections.all(initialized_only=True) if one.in_atomic_block}


def after_commit[R](call: Callable[[], R]) -> R | None:
    """Call a function once the open transactions of all databases have committed, or now and return its result."""
    if not (uncommitted := open_transactions()):
        return call()

    def committed(alias: str) -> None:
        uncommitted.discard(alias)
        if not uncommitted:
            try:
                call()
            except ClientError as error:
                error.add_note("The transaction has committed. Its later tasks and on_commit callbacks were skipped.")
                raise

    for alias in uncommitted:
        connections[alias].on_commit(partial(committed, alias))
    return None


class CommitSender(Sender):
    """The sender of a project without an outbox. A write is lost if the cluster cannot be reached at the commit."""

    def submit(self, writes: Sequence[Write]) -> bool | None:
        return after_commit(partial(super().submit, writes))

    async def in_thread[R](self, call: Callable[[], R]) -> R:
        """Use the thread that has the caller's database connections."""
        return await sync_to_async(call)()
