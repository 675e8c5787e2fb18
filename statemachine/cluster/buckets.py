"""Assign buckets to nodes. A bucket's owner fires the ticks of its jobs."""

from statemachine.model.records import BUCKETS, BucketOwner
from statemachine.protocol.commands import AssignBuckets, AssignReply, BucketMove
from statemachine.protocol.events import BucketsMoved
from statemachine.store.apply_context import EVERY_NODE, ApplyContext


def assign_buckets(ctx: ApplyContext, command: AssignBuckets) -> AssignReply:
    """Apply each move as a compare-and-set on the bucket's epoch, and return one code per move."""
    codes = tuple([_move(ctx, move) for move in command.moves])
    if "ok" in codes:
        ctx.emit(EVERY_NODE, BucketsMoved())
    return AssignReply(codes=codes)


def _move(ctx: ApplyContext, move: BucketMove) -> str:
    if not 0 <= move.bucket < BUCKETS:
        return "malformed"
    owner = ctx.bucket(move.bucket)
    if owner.epoch != move.expected_epoch:
        return "stale_epoch"
    node_state = None if move.node is None else ctx.nodes.get(move.node)
    if move.node is not None and (node_state is None or not node_state.session.live):
        return "unknown_session"
    if node_state is not None and node_state.session.draining:
        return "draining"
    if node_state is not None and not node_state.session.takes_buckets:
        return "takes_no_buckets"
    ctx.put_bucket(move.bucket, BucketOwner(node=move.node, epoch=owner.epoch + 1))
    return "ok"
