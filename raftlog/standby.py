"""The thread that runs the Raft process's loop while the main thread is in a slow apply or commit.

LMDB must commit on the thread that began the transaction, and releases the GIL meanwhile. Moving the loop instead of
the commit also keeps thread switches out of fast commits, which cost only a lock release and acquisition.
"""

import selectors
import socket
import threading
from collections.abc import Callable
from typing import Final

TAKEOVER_S: Final = 0.04
"""The thread takes over once an apply or commit has lasted for one to two times this long."""


class Standby:
    """A context for an apply or commit. If it is slow, a thread calls `turn` until it ends or `turn` returns False.

    `turn` must wait only in `selector`. It never runs outside the context, and its exception is raised on exit.
    """

    def __init__(self, turn: Callable[[], bool], selector: selectors.BaseSelector) -> None:
        self._turn = turn
        self._selector = selector
        self._loop_lock = threading.Lock()
        """Held by the thread that runs the loop."""
        self._loop_lock.acquire()
        self._commit_started = threading.Event()
        self._commits = 0
        self._is_committing = False
        self._closed = threading.Event()
        self._error: BaseException | None = None
        self._wakeup, self._waker = socket.socketpair()
        selector.register(self._wakeup, selectors.EVENT_READ, lambda mask: self._wakeup.recv(1024))
        self._thread = threading.Thread(target=self._watch, name="standby", daemon=True)
        self._thread.start()

    def __enter__(self) -> None:
        self._commits += 1
        self._is_committing = True
        if not self._commit_started.is_set():
            self._commit_started.set()
        self._loop_lock.release()

    def __exit__(self, *failure: object) -> None:
        self._is_committing = False
        if not self._loop_lock.acquire(blocking=False):
            self._waker.send(b".")
            self._loop_lock.acquire()
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        self._closed.set()
        self._commit_started.set()
        self._thread.join()
        self._selector.unregister(self._wakeup)
        self._wakeup.close()
        self._waker.close()

    def _watch(self) -> None:
        while not self._closed.is_set():
            self._commit_started.wait()
            self._commit_started.clear()
            commit = self._commits
            self._closed.wait(TAKEOVER_S)
            if commit == self._commits and self._loop_lock.acquire(blocking=False):
                try:
                    while self._is_committing and self._turn():
                        pass
                except BaseException as error:
                    self._error = error
                finally:
                    self._loop_lock.release()
