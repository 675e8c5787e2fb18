"""A notifier that tests step by hand, and a receiver for its webhooks."""

import asyncio
from collections.abc import Mapping

import msgspec

from node.alerts.sender import AlertSender
from node.archive.peers import ArchivePeers
from node.base.config import NodeConfig
from node.base.context import NodeContext
from node.base.right_of_way import RightOfWay
from node.leader.delivery import Delivery
from node.leader.log_tails import LogTails
from node.leader.notifier import Notifier
from statemachine.model.records import Notification
from tests.support.node.fixtures import CONFIG, LiveNode


class Receiver:
    """A fake sender that records messages and returns `error`. It blocks while `open` is clear."""

    def __init__(self) -> None:
        self.messages: list[tuple[str, dict[str, object], Mapping[str, str]]] = []
        self.raw: list[tuple[str, bytes]] = []
        self.error: str | None = None
        self.open = asyncio.Event()
        self.open.set()
        self.received = asyncio.Event()

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        self.messages.append((url, msgspec.json.decode(body), headers))
        self.raw.append((url, body))
        self.received.set()
        await self.open.wait()
        return self.error

    def ids(self) -> list[str]:
        return [headers["webhook-id"] for _, _, headers in self.messages]


def loop_of(
    idle: LiveNode, receiver: Receiver, config: NodeConfig = CONFIG, alerts: AlertSender | None = None
) -> Notifier:
    tails = LogTails(config.node, idle.node.runtime._logs, ArchivePeers(None, config.keys, idle.reader))
    delivery = Delivery(
        NodeContext(config, idle.log, idle.reader, idle.clock, RightOfWay(idle.clock.monotonic)),
        sender=receiver,
        alerts=alerts or AlertSender(),
        tails=tails,
    )
    return Notifier(
        NodeContext(config, idle.log, idle.reader, idle.clock, RightOfWay(idle.clock.monotonic)), delivery=delivery
    )


async def run_step(loop: Notifier) -> None:
    loop.step()
    await loop._tasks.wait_idle()


def outbox(idle: LiveNode) -> list[Notification]:
    with idle.read_view() as view:
        return list(view.notifications_until(2**47 - 1))
