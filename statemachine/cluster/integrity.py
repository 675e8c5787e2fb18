"""Compare the replicas' state digests, and keep one corruption alarm per node until an operator clears it.

At a *checkpoint*, which is a log index, every replica stores the digest of its own state. Each session renewal reports
the sender's digest at its latest checkpoint, and every replica records whether that matches its own. Equal replicas
therefore stay equal, and no history of digests is needed. node/session/divergence.py acts on the result.
"""

from statemachine.model.limits import ALARMS_MAX
from statemachine.model.records import Alarm, DigestReport, ReplicaCheck
from statemachine.protocol.codec import decode_alarms, decode_checkpoints, decode_replica_check, encode
from statemachine.protocol.commands import ClearAlarm, PlainReply, RaiseAlarm, Reply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.tables import ALARMS_KEY, CHECKPOINTS_KEY, Tables, read_applied_index

CHECKPOINTS_KEPT = 8
REPORTS_PER_CHECKPOINT = 3
"""A node's third report of a checkpoint starts the next one. By then, the other nodes have reported it too."""


def record_report(ctx: ApplyContext, node: str, report: DigestReport) -> None:
    """Compare a node's digest with this replica's, and start a new checkpoint if it is time."""
    transaction, tables = ctx.transaction, ctx.tables
    checkpoints = read_checkpoints(transaction, tables)
    if checkpoints:
        if report.index < min(checkpoints):
            return
        last = transaction.read(node.encode(), tables.replica_checks, decode_replica_check)
        check = ReplicaCheck(
            report=report,
            matches=checkpoints.get(report.index) == report.digest,
            repeats=last.repeats + 1 if last is not None and last.report.index == report.index else 1,
        )
        transaction.put(node.encode(), encode(check), db=tables.replica_checks)
        if check.repeats < REPORTS_PER_CHECKPOINT or report.index < max(checkpoints):
            return
    # The ledger excludes this entry's writes, whose order may differ between versions.
    checkpoints[read_applied_index(transaction, tables)] = transaction.ledger.digest()
    transaction.put(CHECKPOINTS_KEY, encode(sorted(checkpoints.items())[-CHECKPOINTS_KEPT:]), db=tables.meta)


def read_checkpoints(transaction: Transaction, tables: Tables) -> dict[int, bytes]:
    """Return this replica's digests at the latest checkpoints, by log index."""
    value = transaction.get(CHECKPOINTS_KEY, db=tables.meta)
    return {} if value is None else dict(decode_checkpoints(value))


def own_report(transaction: Transaction, tables: Tables) -> DigestReport:
    """Return what this node reports in its next renewal."""
    index, digest = max(read_checkpoints(transaction, tables).items(), default=(0, b""))
    return DigestReport(index=index, digest=digest, scrubbed_ms=transaction.ledger.scrubbed_ms)


def raise_alarm(ctx: ApplyContext, command: RaiseAlarm) -> Reply:
    """Replace the node's alarm. A late report of damage that has already been repaired changes nothing."""
    alarms = read_alarms(ctx.transaction, ctx.tables)
    if not any((old.node, old.raised_ms, old.rebuilt) == (command.node, command.raised_ms, True) for old in alarms):
        alarm = Alarm(node=command.node, raised_ms=command.raised_ms, reason=command.reason, rebuilt=command.rebuilt)
        _put(ctx, [*(old for old in alarms if old.node != command.node), alarm][-ALARMS_MAX:])
    return PlainReply()


def clear_alarm(ctx: ApplyContext, command: ClearAlarm) -> Reply:
    """Delete the node's alarm, if it has one."""
    _put(ctx, [alarm for alarm in read_alarms(ctx.transaction, ctx.tables) if alarm.node != command.node])
    return PlainReply()


def forget_replicas(transaction: Transaction, tables: Tables) -> None:
    """Delete the alarms and comparisons that a new cluster inherited. They describe its predecessor's databases."""
    transaction.delete(ALARMS_KEY, db=tables.meta)
    for node, _ in list(transaction.rows(b"", db=tables.replica_checks)):
        transaction.delete(node, db=tables.replica_checks)


def read_alarms(transaction: Transaction, tables: Tables) -> tuple[Alarm, ...]:
    """Return the alarms, least recently changed first."""
    return transaction.read(ALARMS_KEY, tables.meta, decode_alarms) or ()


def _put(ctx: ApplyContext, alarms: list[Alarm]) -> None:
    ctx.transaction.put(ALARMS_KEY, encode(tuple(alarms)), db=ctx.tables.meta)
