"""The create request of a container attempt."""

import pytest

from executor.base.owner import Owner
from executor.process.container_plan import plan_container
from tests.support.executor.containers import attempt

OWNER = Owner(instance="a", node="n1", directory="/")


def test_omitted_fields_default_to_the_image() -> None:
    body = plan_container(attempt(), OWNER).body
    assert (body["Entrypoint"], body["Cmd"]) == (None, None)


def test_entrypoint_overrides_the_image() -> None:
    body = plan_container(attempt("echo hi", entrypoint=["sh", "-c"]), OWNER).body
    assert (body["Entrypoint"], body["Cmd"]) == (["sh", "-c"], ["echo hi"])


def test_invalid_target_is_not_planned() -> None:
    with pytest.raises(ValueError, match="entrypoint"):
        plan_container(attempt(entrypoint="sh -c"), OWNER)
