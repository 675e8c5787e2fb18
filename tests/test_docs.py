"""Links, metrics, alerts and client methods named in the documentation exist."""

import re
from pathlib import Path

import pytest
import yaml

from horae_sdk import AsyncClient
from scripts.generate.reference_pages import sample_exposition

ROOT = Path(__file__).resolve().parent.parent
PAGES = sorted(
    [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("*/DESIGN.md"), ROOT / "deploy" / "README.md"]
)
INDEX = ROOT / "docs" / "README.md"
LINK = re.compile(r"\[[^\]]*\]\((?!https?:)(?P<path>[^)#]*)(?:#(?P<anchor>[^)]+))?\)")


def links_of(page: Path) -> list[tuple[Path, str | None]]:
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    return [(page.parent / item["path"] if item["path"] else page, item["anchor"]) for item in LINK.finditer(text)]


def anchors_in(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for the page's headings."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_links_resolve(page: Path) -> None:
    for target, anchor in links_of(page):
        assert target.exists(), target
        assert anchor is None or anchor in anchors_in(target), f"{target}#{anchor}"


def test_index_lists_every_page() -> None:
    listed = {target.resolve() for target, _ in links_of(INDEX)}
    pages = set(ROOT.glob("docs/**/*.md")) - {INDEX}
    assert pages - listed == set()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_documented_metrics_exist(page: Path) -> None:
    exported = set(re.findall(r"^# TYPE (\S+)", sample_exposition(), re.MULTILINE))
    assert set(re.findall(r"`(horae_(?!sdk\b)[a-z_]+)", page.read_text())) - exported == set()


def test_alerting_page_matches_the_alert_rules() -> None:
    groups = yaml.safe_load((ROOT / "deploy" / "prometheus-rules.yml").read_text())["groups"]
    alerts = {rule["alert"] for group in groups for rule in group["rules"] if "alert" in rule}
    explained = re.findall(r"^\| `(Horae\w+)` \|", (ROOT / "docs/runbooks/alerting.md").read_text(), re.MULTILINE)
    assert set(explained) == alerts
    assert len(explained) == len(alerts)


def test_client_page_matches_the_client_methods() -> None:
    table = (ROOT / "docs/reference/python-client.md").read_text().rpartition("| Resource | Methods |")[2]
    named = set(re.findall(r"`(\w+)`", table))
    methods = {name for name in dir(AsyncClient) if not name.startswith("_") and callable(getattr(AsyncClient, name))}
    assert named == methods - {"aclose"}
