"""The SDK's generated modules are current."""

import pytest

from scripts.generate.sdk import GENERATED, PACKAGE


@pytest.mark.parametrize("name", GENERATED)
def test_generated_module_is_current(name: str) -> None:
    assert (PACKAGE / name).read_text() == GENERATED[name](), "run `make sdk` to regenerate the module"
