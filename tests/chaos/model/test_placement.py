"""Tests of the model's rules for the nodes that may get a run."""

from dataclasses import replace

import pytest

from chaos.model.placement import node_runs_stay_on_their_node, nodes_get_only_their_target_types
from statemachine.model.records import RunKind
from tests.support.chaos.timelines import Timeline
from tests.support.chaos.verdicts import breaches


@pytest.mark.parametrize(
    ("disabled", "count"), [({"n1": ["http"]}, 1), ({"n1": ["command"]}, 0), ({"n2": ["http"]}, 0)]
)
def test_a_claim_needs_its_target_type(disabled: dict[str, list[str]], count: int) -> None:
    history = replace(Timeline().due(10).claim(10, "n1").history(), disabled_types=disabled)
    assert len(breaches(nodes_get_only_their_target_types, history)) == count


@pytest.mark.parametrize(("retry_node", "count"), [("n1", 0), ("n2", 1)])
def test_a_node_run_is_retried_on_its_node(retry_node: str, count: int) -> None:
    # A run ID is derived from the name of its job, and that of a node run needs three parts.
    timeline = Timeline().job("a-b-n_n1").due(10, kind=RunKind.NODE, node="n1")
    timeline.claim(10, "n1").call(10, 11, "failed").becomes("retrying", 11).runs(30, node=retry_node)
    assert len(breaches(node_runs_stay_on_their_node, timeline)) == count
