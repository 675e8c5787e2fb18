"""The dependencies that the parts of a member share."""

from typing import NamedTuple

from node.base.clock import Clock
from node.base.config import NodeConfig
from node.base.right_of_way import RightOfWay
from raftlog.base.interface import Log
from statemachine.reader import StateReader


class NodeContext(NamedTuple):
    """A member's settings, its Raft log and replica, and its clock, which is corrected for skew."""

    config: NodeConfig
    log: Log
    reader: StateReader
    clock: Clock
    right_of_way: RightOfWay


class NodePart:
    """A part of a member that reads the replica and proposes commands."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._config, self._log, self._reader, self._clock, self._right_of_way = context
