"""Corruption alarms: record in the replicated state that a node is rebuilding, or has rebuilt, its database."""

from collections.abc import Sequence
from contextlib import suppress

from node.base.clock import Clock
from raftlog.base.errors import LogError
from raftlog.base.interface import Damage, Lane, Log, LogStatus
from statemachine.model.records import Alarm
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import RaiseAlarm


def unrecorded_alarms(recorded: Sequence[Alarm], status: LogStatus) -> list[Alarm]:
    """Return the alarms that rebuilding peers have reported to this node and that the state does not have yet."""
    known = {(alarm.node, alarm.raised_ms) for alarm in recorded}
    reported = (alarm_of(node, damage, rebuilt=False) for node, damage in status.damaged_peers.items())
    return [alarm for alarm in reported if (alarm.node, alarm.raised_ms) not in known]


def current_alarms(recorded: Sequence[Alarm], status: LogStatus) -> list[Alarm]:
    """Return each node's alarm, sorted by node. Unrecorded ones are included, because there may be no quorum."""
    by_node = {alarm.node: alarm for alarm in (*recorded, *unrecorded_alarms(recorded, status))}
    return [by_node[node] for node in sorted(by_node)]


def alarm_of(node: str, damage: Damage, *, rebuilt: bool) -> Alarm:
    return Alarm(node=node, raised_ms=damage.at_ms, reason=damage.reason, rebuilt=rebuilt)


async def record_alarm(log: Log, clock: Clock, alarm: Alarm) -> bool:
    """Propose an alarm. Return False if it may not have been recorded; repeating it is safe."""
    command = RaiseAlarm(
        now_ms=clock.wall_ms(), node=alarm.node, raised_ms=alarm.raised_ms, reason=alarm.reason, rebuilt=alarm.rebuilt
    )
    with suppress(LogError):
        return decode_reply(await log.propose(encode_command(command), lane=Lane.WORK)).code == "ok"
    return False
