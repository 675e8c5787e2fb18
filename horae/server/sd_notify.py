"""What started this node and wants to hear how it is: the protocol of sd_notify(3), which systemd and some container
engines speak. Silent when nobody asked.

READY=1 is told when the API answers. A node that cannot reach a quorum is up all the same: to restart it would not
help, so that is told as a STATUS, and /readyz says it to balancers. WATCHDOG=1 is told by the loop that starts runs:
when that hangs, it falls silent, and the node is started anew.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Callable, MutableMapping

STATUS_EVERY_S = 5.0
"""How often it is looked whether the status has changed, without a watchdog that wants to hear more often."""
TOLD_PART = 0.5
"""Of the watchdog's time: systemd's own advice."""

logger = logging.getLogger(__name__)


class Supervisor:
    """Tells through the datagram socket at `address`; None: nobody listens. `watchdog_s`: how long silence may last."""

    def __init__(self, address: str | None, *, watchdog_s: float | None = None) -> None:
        self._address = address
        self._every_s = STATUS_EVERY_S if watchdog_s is None else min(STATUS_EVERY_S, watchdog_s * TOLD_PART)
        self._wants_watchdog = watchdog_s is not None
        self._is_stopping = False

    @classmethod
    def from_environment(cls, environment: MutableMapping[str, str], *, pid: int) -> Supervisor:
        """As the environment says, from which it is taken: what this node starts must not speak in its name."""
        address = environment.pop("NOTIFY_SOCKET", None) or None
        told_us = environment.pop("WATCHDOG_USEC", "")
        meant = environment.pop("WATCHDOG_PID", "") or str(pid)
        is_watched = address is not None and meant == str(pid) and told_us.isascii() and told_us.isdigit()
        return cls(address, watchdog_s=int(told_us) / 1e6 if is_watched and int(told_us) > 0 else None)

    @property
    def is_there(self) -> bool:
        return self._address is not None

    def tell(self, *states: str) -> None:
        """Never raises, and never waits: a supervisor that has gone is no reason to end."""
        if self._address is None:
            return
        # A name that begins with @ is one of the abstract namespace.
        path = f"\0{self._address[1:]}" if self._address.startswith("@") else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.setblocking(False)
                sender.sendto("\n".join(states).encode(), path)
        except OSError as error:
            logger.warning("the supervisor at %s cannot be told: %s", self._address, error.strerror or error)

    def tell_stopping(self) -> None:
        self._is_stopping = True
        self.tell("STOPPING=1", "STATUS=handing over and draining")

    async def keep_telling(self, ready: Callable[[], str | None]) -> None:
        """That the node is up, that its loop turns, and (`ready`) what keeps it from working. Until cancelled."""
        if not self.is_there:
            return
        last = status_of(ready())
        self.tell("READY=1", f"MAINPID={os.getpid()}", last)
        while True:
            await asyncio.sleep(self._every_s)
            status = status_of(ready())
            states = ["WATCHDOG=1"] if self._wants_watchdog else []
            if status != last and not self._is_stopping:
                states.append(status)
                last = status
            if states:
                self.tell(*states)


def status_of(reason: str | None) -> str:
    """One line for `systemctl status`."""
    return "STATUS=" + ("ready" if reason is None else " ".join(reason.split()))
