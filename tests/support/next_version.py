"""Make this process support one more cluster version. For real nodes, use `next_build.py`."""

from collections.abc import Iterator

import pytest

from scripts.next_build import NEXT_VERSION
from statemachine.model import cluster_version
from statemachine.model.job_spec import Notify
from statemachine.protocol.commands import FinishUnsent

NEWER_NOTIFY = Notify(url="https://example.test/")
"""A value of the job field `notify`, which needs NEXT_VERSION under the fixture."""


def _forget_marks() -> None:
    for function in vars(cluster_version).values():
        if hasattr(function, "cache_clear"):
            function.cache_clear()


@pytest.fixture
def next_version() -> Iterator[None]:
    """Let members support NEXT_VERSION, and declare that it introduced `Notify` and `FinishUnsent`."""
    with pytest.MonkeyPatch.context() as patch:
        for module in ("node.session.lease_client", "node.service.cluster.service", cluster_version.__name__):
            patch.setattr(f"{module}.VERSION_MAX", NEXT_VERSION)
        for kind in (Notify, FinishUnsent):
            patch.setitem(cluster_version._CLASS_MARKS, kind, [cluster_version.since(NEXT_VERSION)])
        _forget_marks()
        yield
    _forget_marks()
