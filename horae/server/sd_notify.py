"""Readiness and watchdog notifications using the sd_notify(3) protocol.

READY=1 is sent once the API is serving. A restart would not fix a lost quorum, so that is reported only in STATUS (and
by /readyz). WATCHDOG=1 is sent from the event loop that starts runs, so a hung loop causes a restart.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable, MutableMapping

STATUS_EVERY_S = 5.0
"""Interval between status checks, unless the watchdog needs a shorter one."""
WATCHDOG_FRACTION = 0.5
"""Fraction of the watchdog timeout between pings, as systemd recommends."""

logger = logging.getLogger(__name__)


class Notifier:
    """Sender of notifications to the datagram socket at `address`. Does nothing if `address` is None."""

    def __init__(self, address: str | None, *, watchdog_s: float | None = None) -> None:
        self._address = address
        self._every_s = STATUS_EVERY_S if watchdog_s is None else min(STATUS_EVERY_S, watchdog_s * WATCHDOG_FRACTION)
        self._wants_watchdog = watchdog_s is not None
        self._is_stopping = False

    @classmethod
    def from_environment(cls, environment: MutableMapping[str, str], *, pid: int) -> Notifier:
        """Create a notifier and remove its variables from `environment`, so that children do not inherit them."""
        address = environment.pop("NOTIFY_SOCKET", None) or None
        timeout_us = environment.pop("WATCHDOG_USEC", "")
        watched_pid = environment.pop("WATCHDOG_PID", "") or str(pid)
        is_watched = address is not None and watched_pid == str(pid) and timeout_us.isascii() and timeout_us.isdigit()
        return cls(address, watchdog_s=int(timeout_us) / 1e6 if is_watched and int(timeout_us) > 0 else None)

    def notify(self, *states: str) -> None:
        """Send states without blocking. Errors are only logged: a missing supervisor must not stop the node."""
        if self._address is None:
            return
        # A leading @ denotes the abstract socket namespace.
        path = f"\0{self._address[1:]}" if self._address.startswith("@") else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.setblocking(False)
                sender.sendto("\n".join(states).encode(), path)
        except OSError as error:
            logger.warning("cannot notify the supervisor at %s: %s", self._address, error.strerror or error)

    def notify_stopping(self) -> None:
        self._is_stopping = True
        self.notify("STOPPING=1", "STATUS=transferring leadership and draining")

    async def run(self, ready: Callable[[], str | None]) -> None:
        """Send readiness, then watchdog pings and status changes until cancelled.

        `ready` returns the reason why the node is not ready, or None.
        """
        if self._address is None:
            return
        last = status_of(ready())
        self.notify("READY=1", f"MAINPID={os.getpid()}", last)
        while True:
            await asyncio.sleep(self._every_s)
            status = status_of(ready())
            states = ["WATCHDOG=1"] if self._wants_watchdog else []
            if status != last and not self._is_stopping:
                states.append(status)
                last = status
            if states:
                self.notify(*states)


def status_of(reason: str | None) -> str:
    """Format the one-line status shown by `systemctl status`."""
    return "STATUS=" + ("ready" if reason is None else " ".join(reason.split()))
