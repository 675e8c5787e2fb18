"""What a node shows while its Raft process upgrades an old data directory (see raftlog/upgrade)."""

import asyncio
import socket
from contextlib import AsyncExitStack
from functools import partial

from horae.server.bind_policy import open_probes
from horae.server.sd_notify import Notifier, status_of
from horae.server.settings import ServeSettings
from horae.server.tls import NodeTls
from httpapi.app import build_unavailable_app
from httpapi.server import serving
from node.interface.errors import Unavailable
from node.telemetry.metrics import unavailable_metrics

UPGRADING = "This node is upgrading its data directory"


class UpgradeStatus(AsyncExitStack):
    """Answers probes from the first report of an upgrade until it is closed.

    An upgrade waits for the other members. Without an answer, systemd and Kubernetes would restart the node meanwhile.
    """

    def __init__(self, settings: ServeSettings, listening: socket.socket, tls: NodeTls, notifier: Notifier) -> None:
        super().__init__()
        self._listening = listening
        self._tls = tls
        self._notifier = notifier
        self._is_readiness_open = not settings.requires_tokens or "readyz" in open_probes(settings.open)
        self._activity: str | None = None

    async def report(self, activity: str) -> None:
        is_first = self._activity is None
        self._activity = activity
        self._notifier.notify(status_of(self._reason()))
        if is_first:
            app = build_unavailable_app(self._error_for, partial(unavailable_metrics, is_rebuilding=False))
            await self.enter_async_context(serving(app, self._listening.dup(), close_s=0, tls=self._tls.listener))
            self.callback(asyncio.create_task(self._notifier.run(self._reason)).cancel)

    def _reason(self) -> str:
        return f"{UPGRADING}: {self._activity}."

    def _error_for(self, path: str) -> Unavailable:
        if path == "/readyz" and self._is_readiness_open:
            return Unavailable(self._reason())
        return Unavailable(f"{UPGRADING}. If that takes long, its log says what it is waiting for.")
