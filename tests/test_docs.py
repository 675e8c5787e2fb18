"""What the pages point to is there."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml

from httpapi.client.client import Client
from tests.support.reference_pages import sample_exposition

ROOT = Path(__file__).resolve().parent.parent
PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md")), ROOT / "deploy" / "README.md"]
INDEX = ROOT / "docs" / "README.md"
LINK = re.compile(r"\[[^\]]*\]\((?!https?:)(?P<path>[^)#]*)(?:#(?P<place>[^)]+))?\)")


def links_of(page: Path) -> list[tuple[Path, str | None]]:
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    return [(page.parent / one["path"] if one["path"] else page, one["place"]) for one in LINK.finditer(text)]


def places_in(page: Path) -> set[str]:
    """As GitHub names the headings."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_every_link_leads_somewhere(page: Path) -> None:
    for target, place in links_of(page):
        assert target.exists(), target
        assert place is None or place in places_in(target), f"{target}#{place}"


def test_every_page_is_in_the_index() -> None:
    listed = {target.resolve() for target, _ in links_of(INDEX)}
    pages = {path for path in (ROOT / "docs").iterdir() if path != INDEX}
    assert pages - listed == set()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_every_metric_that_is_named_exists(page: Path) -> None:
    exported = set(re.findall(r"^# TYPE (\S+)", sample_exposition(), re.MULTILINE))
    assert set(re.findall(r"`(horae_[a-z_]+)", page.read_text())) - exported == set()


def test_every_alert_is_explained_and_none_that_is_not_there() -> None:
    groups = yaml.safe_load((ROOT / "deploy" / "prometheus-rules.yml").read_text())["groups"]
    alerts = {rule["alert"] for group in groups for rule in group["rules"]}
    explained = re.findall(r"^\| `(Horae\w+)` \|", (ROOT / "docs" / "alerting.md").read_text(), re.MULTILINE)
    assert set(explained) == alerts
    assert len(explained) == len(alerts)


def test_every_call_of_the_client_is_named_and_none_that_is_not_there() -> None:
    table = (ROOT / "docs" / "python-client.md").read_text().rpartition("| | calls |")[2]
    named = set(re.findall(r"`(\w+)`", table))
    calls = {name for name in dir(Client) if not name.startswith("_") and callable(getattr(Client, name))}
    assert named == calls
