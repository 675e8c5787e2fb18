"""The generated reference pages are current."""

import os
from pathlib import Path

import pytest

from scripts.generate.reference_pages import PAGES

DOCS = Path(__file__).resolve().parent.parent / "docs"


@pytest.mark.parametrize("name", PAGES)
def test_generated_page_is_current(name: str) -> None:
    generated = PAGES[name]()
    if os.environ.get("HORAE_REWRITE"):
        (DOCS / name).write_text(generated)
    assert (DOCS / name).read_text() == generated, "run `make docs` to regenerate the page"
