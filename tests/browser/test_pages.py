"""Each page on each kind of screen: it fits, it can be read, it can be used without eyes or mouse, and it asks nobody
else for anything. Photographs of all of them are left in build/dashboard/."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from tests.browser.conftest import PHOTOGRAPHS
from tests.support.browser.node_process import NodeProcess
from tests.support.browser.screen import Screen

LONG = "a-name-that-is-much-longer-than-any-phone-is-wide-" * 2


@dataclass(frozen=True, kw_only=True)
class Sample:
    """Something of each kind to look at."""

    job: str
    paused: str
    dead_run: str


@pytest.fixture(scope="module")
def sample(node: NodeProcess) -> Sample:
    failing = {"type": "command", "argv": ["sh", "-c", "echo this is not going well; exit 3"]}
    job = node.create(LONG, team="warehouse", schedule=["*/15 * * * *", "7 4 * * *"], tz="Europe/Berlin")
    frail = node.create("frail", team="billing", target=failing, max_retries=0)
    for one in (job, job, frail):
        run_id = node.run(one)
    for name in ("nightly-report", "hourly-import"):
        node.create(name, team="billing", schedule="0 2 * * *" if name.startswith("nightly") else "@hourly")
    node.wait_for_state(run_id, "dead")
    paused = node.create("rests-a-while", schedule="@every 30s")
    node.call("POST", f"/v1/jobs/{paused}:pause", {"reason": "the database moves"})
    return Sample(job=job, paused=paused, dead_run=run_id)


PAGES = {
    "jobs": "/ui",
    "none": "/ui?q=there+is+no+such+job",
    "job": "/ui/jobs/{job}",
    "paused": "/ui/jobs/{paused}",
    "gone": "/ui/jobs/01ARZ3NDEKTSV4RRFFQ69G5FAV",
    "run": "/ui/runs/{dead_run}",
    "edit": "/ui/jobs/{job}/edit",
    "new": "/ui/new",
    "upcoming": "/ui/upcoming",
    "dead": "/ui/dead",
    "cluster": "/ui/cluster",
}


CHECKS = {
    ("desktop", "light"): ("overflow", "overlap", "contrast", "accessibility", "targets"),
    ("desktop", "dark"): ("contrast",),
    ("phone", "dark"): ("contrast",),
    ("phone", "light"): ("overflow", "overlap", "contrast", "accessibility", "targets"),
}
"""What depends on the theme is looked at in both, what depends on the size on both."""


def test_each_page_fits_and_can_be_read_and_used(screen: Screen, sample: Sample) -> None:
    wrong = []
    with screen.looked_at(motion="reduce"):  # so that no colour is half way
        for name, path in PAGES.items():
            screen.open(path.format(job=sample.job, paused=sample.paused, dead_run=sample.dead_run))
            for (size, theme), checks in CHECKS.items():
                with screen.looked_at(size=size, theme=theme, motion="reduce"):
                    found = [(check, fault) for check in checks for fault in screen.check(check)]
                    screen.photograph(PHOTOGRAPHS / f"{name}-{size}-{theme}.png")
                wrong += [f"{name} on a {size}, {theme}: {check}: {fault}" for check, fault in found]
    assert wrong == []


def test_dialogs_and_faults_can_be_read_and_used(screen: Screen, sample: Sample) -> None:
    wrong = []
    for size, theme in (("phone", "dark"), ("desktop", "light")):
        with screen.looked_at(size=size, theme=theme):
            screen.open(f"/ui/jobs/{sample.job}")
            screen.press("Pause")
            screen.see("Pause the job", "dialog")
            wrong += [*screen.check("contrast"), *screen.check("overflow"), *screen.check("accessibility")]
            screen.photograph(PHOTOGRAPHS / f"dialog-{size}-{theme}.png")
            screen.press("Keep as it is")
            screen.open("/ui/new")
            screen.fill("Schedule", "61 * * * *")
            screen.see("61", "#preview")
            screen.press("Create the job")
            screen.see("is needed", ".field-error")
            wrong += [*screen.check("contrast"), *screen.check("overflow"), *screen.check("accessibility")]
            screen.photograph(PHOTOGRAPHS / f"faults-{size}-{theme}.png")
    assert wrong == []


def test_nothing_moves_for_who_wants_it_so(screen: Screen) -> None:
    with screen.looked_at(motion="reduce"):
        screen.open("/ui")
        screen.driver.execute_script(  # type: ignore[no-untyped-call]
            "const made = document.createElement('span'); made.className = 'spinner'; document.body.append(made)"
        )
        assert screen.check("motion") == []
    with screen.looked_at():
        assert screen.check("motion") != []


def test_names_and_links_go_where_they_say_without_a_reload(screen: Screen, sample: Sample) -> None:
    screen.open("/ui/dead")
    screen.driver.execute_script("window.sameDocument = true")  # type: ignore[no-untyped-call]
    screen.press("Jobs", "nav")
    screen.see("Jobs", "h1")
    screen.press(LONG)
    screen.see(LONG, "h1")
    screen.driver.back()
    screen.see("Jobs", "h1")
    screen.press(LONG)
    screen.see("Every 15 minutes")
    assert screen.driver.execute_script("return document.activeElement.innerText") == LONG  # type: ignore[no-untyped-call]
    screen.driver.back()
    screen.see("Jobs", "h1")
    assert screen.driver.execute_script("return window.sameDocument") is True  # type: ignore[no-untyped-call]
    assert screen.driver.execute_script("return document.activeElement.tagName") == "H1"  # type: ignore[no-untyped-call]
