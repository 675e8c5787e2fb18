"""What is asked of the engine for a container."""

import pytest

from executor.process.container_plan import plan_container
from tests.support.executor.containers import OWNER, attempt


def test_what_the_target_leaves_out_is_the_images() -> None:
    body = plan_container(attempt(), OWNER).body
    assert (body["Entrypoint"], body["Cmd"]) == (None, None)


def test_an_entrypoint_takes_the_place_of_the_images() -> None:
    body = plan_container(attempt("echo hi", entrypoint=["sh", "-c"]), OWNER).body
    assert (body["Entrypoint"], body["Cmd"]) == (["sh", "-c"], ["echo hi"])


def test_what_admission_refuses_is_not_asked() -> None:
    with pytest.raises(ValueError, match="entrypoint"):
        plan_container(attempt(entrypoint="sh -c"), OWNER)
