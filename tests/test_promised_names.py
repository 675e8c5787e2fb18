"""Every public name of the promised release still exists, or the changelog names it.

The names come from the two builds, not from the pages. The old reference pages were generated from the same code, or
point to its OpenAPI document, so this covers every name that a page shows.
"""

import json
import os
import re
import subprocess
import sys

import pytest

from tests.support.changelog import is_listed
from tests.support.manual import PROMISED, PROMISED_BUILD, USER_PAGES
from tests.support.public_names import KINDS, Name

KNOWN_NAMES = {
    "cli": ("cluster invite",),
    "api": ("POST /v1/jobs", "request", "target", "url"),
    "manifest": ("notify", "overdue_s"),
    "sdk": ("horae_sdk.tasks", "Tasks", "lifespan", "grace_s"),
    "worker": ("python -m horae_sdk worker", "--concurrency"),
}
"""Names that the old list must have: it comes from the old build, and includes nested names."""

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def promised_names(tmp_path_factory: pytest.TempPathFactory) -> dict[str, set[Name]]:
    PROMISED.require_history()
    environment = os.environ | PROMISED_BUILD.check_out(tmp_path_factory.mktemp("promised") / "source")
    printed = subprocess.check_output([sys.executable, "-m", "tests.support.public_names"], env=environment)
    return {kind: set(map(tuple, names)) for kind, names in json.loads(printed).items()}


def shown_words() -> set[str]:
    """Return the words of the promised release's pages and example programs."""
    pages = map(PROMISED.read, PROMISED.files(*USER_PAGES, "examples/**/*.py"))
    return {word for page in pages for word in re.findall(r"\w+", page)}


def search_words(kind: str, name: Name) -> list[str]:
    """Return what the changelog must say. Many commands share a flag or a verb, so these need the word before them."""
    words = " ".join(name).split()
    return words[-2:] if kind in ("cli", "worker") else words[-1:]


@pytest.mark.parametrize("kind", KINDS)
def test_removed_names_are_in_the_changelog(promised_names: dict[str, set[Name]], kind: str) -> None:
    assert KNOWN_NAMES[kind] in promised_names[kind]
    removed = promised_names[kind] - set(KINDS[kind]())
    outermost = {name for name in removed if name[:-1] not in removed}
    if kind == "sdk":  # Its classes also have members that only the SDK uses.
        shown = shown_words()
        outermost = {name for name in outermost if name[-1] in shown}
    assert sorted(name for name in outermost if not is_listed(*search_words(kind, name))) == []
