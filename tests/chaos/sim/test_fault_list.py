"""The help of `horae chaos sim` and the chaos page describe every fault."""

import pytest

from chaos.sim.faults import KINDS, summary_of
from horae.cli.tools.chaos_sim import sim
from tests.support.paths import ROOT


@pytest.mark.parametrize("kind", KINDS)
def test_fault_is_described(kind: str) -> None:
    (line,) = (line for line in str(sim.epilog).splitlines() if line.split()[0] == kind)
    assert summary_of(kind).endswith(".") and line.endswith(summary_of(kind))
    assert len(line) <= 78, "the help must fit a terminal of 80 columns"
    assert f"`{kind}`" in (ROOT / "docs/concepts/chaos.md").read_text()
