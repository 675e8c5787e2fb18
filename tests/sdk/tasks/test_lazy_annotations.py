"""An application may annotate with names that only a type checker imports."""

from pathlib import Path

import pytest

from horae_sdk.tasks.release import Release
from horae_sdk.worker.loading import load

APPLICATION = """
from typing import TYPE_CHECKING

from horae_sdk.tasks import Tasks

if TYPE_CHECKING:
    from shop import Application, Order

def create() -> Application:
    tasks = Tasks("shop")

    @tasks.task
    def ship(order: Order) -> None: ...

    return tasks
"""


def test_a_worker_loads_the_application(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "lazily_annotated.py").write_text(APPLICATION)
    monkeypatch.syspath_prepend(tmp_path)
    tasks = load("lazily_annotated:create")
    assert tasks.declared["ship"].parameters.names == ("order",)
    assert Release(tasks.jobs, tasks.declared).name
