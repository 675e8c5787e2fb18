"""The tests that docs/concepts/threat-model.md cites exist."""

import re

from tests.support.paths import ROOT

PAGE = (ROOT / "docs/concepts/threat-model.md").read_text()


def test_cited_tests_exist() -> None:
    defined = {
        name for path in (ROOT / "tests").rglob("test_*.py") for name in re.findall(r"def (test_\w+)", path.read_text())
    }
    named = set(re.findall(r"`(test_\w+)`", PAGE))
    assert len(named) > 10
    assert named <= defined
    assert [path for path in re.findall(r"`(tests/[\w/]+\.py)`", PAGE) if not (ROOT / path).exists()] == []
