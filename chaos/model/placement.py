"""The nodes that may get a run. See "Placement" in docs/concepts/fairness.md, and docs/how-to/all-nodes.md."""

from collections.abc import Iterator

from chaos.model.job import Job


def nodes_get_only_their_target_types(job: Job) -> Iterator[str]:
    """Rule: "A node receives only the types that it can run". Such a claim causes no call, so only the log shows it."""
    for life in job.lives:
        for claim in (attempt.claim for attempt in life.attempts):
            types = {one.target_type for one in job.timeline.definitions(claim.at_s, claim.at_s)}
            if types <= set(job.history.disabled_types.get(claim.node, ())):
                yield f"{life} went to {claim.node}, which cannot run {' or '.join(sorted(types))} targets"


def node_runs_stay_on_their_node(job: Job) -> Iterator[str]:
    """Rule: a node run "never moves to another node, not even for a retry"."""
    for life in job.lives:
        claimed = {one.claim.node for one in life.attempts}
        called = {one.call.node for one in life.attempts if one.call}
        if life.node is not None and (others := (claimed | called) - {life.node}):
            yield f"{life} went to both {life.node} and {', '.join(sorted(others))}"
