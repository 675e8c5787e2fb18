"""The upgrade steps that excuse a break of the promised release's documentation."""

import re

from tests.support.manual import CURRENT, PROMISED

ENTRY_START = re.compile(r"\n\n|\n(?=[-|] )")
"""An entry is a paragraph, an item of a list or a row of a table."""
CODE_OR_NUMBER = re.compile(r"`[^`]+`|\d+")


def is_listed(*names: str) -> bool:
    """Return whether one entry of a later release has all the names, each as whole words in code or as a number."""
    later_releases, heading, _ = CURRENT.read("CHANGELOG.md").partition(f"\n## {PROMISED.name}")
    assert heading, f"the changelog has no section for {PROMISED.name}"
    patterns = [re.compile(rf"(?<![\w-]){re.escape(name)}(?![\w-])") for name in names]
    entries = [" ".join(CODE_OR_NUMBER.findall(entry)) for entry in ENTRY_START.split(later_releases)]
    return any(all(pattern.search(entry) for pattern in patterns) for entry in entries)


def require_step(*names: str) -> None:
    """Fail unless the changelog lists a break. Name its flag or command, which outlasts a change of wording."""
    assert is_listed(*names), f"no entry of CHANGELOG.md has {names}: restore the behaviour, or add the upgrade step"
