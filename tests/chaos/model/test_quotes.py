"""The model quotes the documentation, so that a reworded rule cannot leave its check behind unnoticed."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


def plain(text):
    without_links = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", text)
    return " ".join(re.sub(r"[*`]", "", without_links).lower().split())


@pytest.mark.parametrize("module", sorted(ROOT.glob("chaos/model/*.py")), ids=lambda path: path.name)
def test_every_quotation_is_on_the_page(module):
    source = module.read_text()
    named = {"docs/concepts/policies.md", *re.findall(r"docs/[\w/-]+\.md", source)}
    pages = [plain((ROOT / path).read_text()) for path in named]
    prose = re.findall(r'"""(.*?)"""', source, re.DOTALL) + re.findall(r"# (.*)", source)
    quotations = [one for text in prose for one in re.findall(r'"([^"]*)"', text) if " " in one]
    assert [one for one in quotations if not any(plain(one).rstrip(".") in page for page in pages)] == []
