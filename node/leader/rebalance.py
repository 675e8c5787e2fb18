"""Balance buckets across nodes with as few moves as possible."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from statemachine.model.records import BucketOwner
from statemachine.protocol.commands import BucketMove


def plan_moves(owners: Sequence[BucketOwner], nodes: Collection[str]) -> tuple[BucketMove, ...]:
    """Return the moves that assign every bucket to one of `nodes`, with counts that differ by at most one.

    A bucket moves only if its owner is not in `nodes` or exceeds its share. If `nodes` is empty nothing moves, because
    the current owners may come back.
    """
    if not nodes:
        return ()
    held = _held(owners, nodes)
    quotas = _quotas(held, len(owners))
    unassigned = [bucket for bucket, owner in enumerate(owners) if owner.node not in held]
    for node, buckets in held.items():
        unassigned.extend(buckets[quotas[node] :])
    return tuple(
        BucketMove(bucket=bucket, expected_epoch=owners[bucket].epoch, node=node)
        for bucket, node in zip(sorted(unassigned), _vacancies(held, quotas), strict=True)
    )


def _held(owners: Sequence[BucketOwner], nodes: Collection[str]) -> dict[str, list[int]]:
    held: dict[str, list[int]] = {node: [] for node in sorted(nodes)}
    for bucket, owner in enumerate(owners):
        if owner.node in held:
            held[owner.node].append(bucket)
    return held


def _quotas(held: Mapping[str, Sequence[int]], buckets: int) -> dict[str, int]:
    """Return each node's share. The remainder goes to the nodes that already own the most, which saves moves."""
    share, remainder = divmod(buckets, len(held))
    largest_first = sorted(held, key=lambda node: (-len(held[node]), node))
    return {node: share + (rank < remainder) for rank, node in enumerate(largest_first)}


def _vacancies(held: Mapping[str, Sequence[int]], quotas: Mapping[str, int]) -> list[str]:
    return [node for node, buckets in held.items() for _ in range(quotas[node] - min(len(buckets), quotas[node]))]
