"""Option types that several commands share."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from horae.cli.main import main


@pytest.mark.parametrize("value", ["nan", "inf"])
@pytest.mark.parametrize(
    "command",
    ["job create a --timeout", "cluster keys rotate --timeout", "serve --shutdown-timeout", "team set a --keep-days"],
)
def test_number_must_be_finite(command: str, value: str) -> None:
    result = CliRunner().invoke(main, [*command.split(), value])
    assert result.exit_code == 2
    assert f"'{command.split()[-1]}'" in result.stderr and f"'{value}' is not a finite number" in result.stderr
