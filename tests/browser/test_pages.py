"""Layout, contrast and accessibility of every page, on desktop and phone. Screenshots go to build/dashboard/."""

import re
from dataclasses import dataclass

import pytest

from httpapi.routes.ui import PAGE_PATHS
from tests.support.browser.dev_node import DevNode
from tests.support.browser.guarded import Guarded
from tests.support.browser.screen import Screen
from tests.support.paths import SCREENSHOTS

LONG = "a-name-that-is-much-longer-than-any-phone-is-wide-" * 2


@dataclass(frozen=True, kw_only=True)
class Sample:
    """Sample jobs and runs for the pages to show."""

    job_id: str
    paused: str
    failing: str
    run_id: str


@pytest.fixture(scope="module")
def sample(node: DevNode) -> Sample:
    failing = {"type": "command", "argv": ["sh", "-c", "echo this is not going well; exit 3"]}
    job = node.create(LONG, team="warehouse", schedule=["*/15 * * * *", "7 4 * * *"], tz="Europe/Berlin")
    about = {"description": "Sums up the day.", "runbook_url": "https://wiki.example", "labels": {"env": "prod"}}
    node.call("PATCH", f"/v1/jobs/{job}", about)
    flaky = node.create("frail", team="billing", target=failing, max_retries=0)
    for item in (job, job, flaky):
        run_id = node.run(item)
    for name in ("nightly-report", "hourly-import"):
        node.create(name, team="billing", schedule="0 2 * * *" if name.startswith("nightly") else "@hourly")
    node.wait_for_state(run_id, "dead")
    node.call("POST", f"/v1/runs/{run_id}:redrive", {})
    node.wait_for_state(run_id, "dead")
    paused = node.create("paused-job", schedule="@every 30s")
    node.call("POST", f"/v1/jobs/{paused}:pause", {"reason": "database migration"})
    node.call("PUT", "/v1/teams/billing", {"max_jobs": 3, "max_concurrent": 20, "keep_days": 30})
    node.call("POST", "/v1/tokens", {"name": LONG[:100], "role": "viewer", "expires_at": "2100-01-01T00:00:00Z"})
    node.call("PUT", "/v1/secrets/warehouse-password", {"team": "warehouse", "value": "hunter2"})
    node.call("PUT", "/v1/groups/mail", {"max_concurrent": 10, "max_per_s": 0.5})
    node.call("PUT", "/v1/calendars/holidays", {"days": ["2026-12-25", "2099-12-24/2100-01-01"]})
    node.create(
        "render", target={"type": "task", "application": "reports", "task": "render"}, schedule=None, tz=None, run_in=0
    )
    return Sample(job_id=job, paused=paused, failing=flaky, run_id=run_id)


PAGES = {
    **{re.sub(r"\W+", "-", path[4:]).strip("-") or "overview": path for path in PAGE_PATHS},
    "overview-empty": "/ui?team=nobody",
    "none": "/ui?q=there+is+no+such+job",
    "paused": "/ui/jobs/{paused}",
    "failing": "/ui/jobs/{failing}?run_id={run_id}",
    "gone": "/ui/jobs/01ARZ3NDEKTSV4RRFFQ69G5FAV",
}
"""Every route, and further states of some, by the name of the screenshot. The variables are fields of Sample."""
DIALOGS = {
    "/ui/jobs/{job_id}": ("Pause", "Roll back to version 1"),
    "/ui/teams": ("New team",),
    "/ui/tasks": ("Find by key default/reports/render",),
    "/ui/groups": ("New group",),
    "/ui/tokens": ("New token",),
    "/ui/secrets": ("New secret",),
    "/ui/calendars": ("New calendar", "View holidays"),
}
"""The labels of the buttons that open a dialog, by page."""
VIEWS = [
    pytest.param((("desktop", "light"),), id="light"),
    pytest.param((("phone", "dark"),), id="dark", marks=pytest.mark.long),
    pytest.param((("desktop", "dark"), ("phone", "light")), id="others", marks=pytest.mark.long),
]
Views = tuple[tuple[str, str], ...]
UNFOLD = "document.querySelectorAll('main details, dialog details').forEach(e => e.open = true); return true"

CHECKS = {
    ("desktop", "light"): ("overflow", "overlap", "contrast", "accessibility", "targets"),
    ("desktop", "dark"): ("contrast",),
    ("phone", "dark"): ("contrast",),
    ("phone", "light"): ("overflow", "overlap", "contrast", "accessibility", "targets"),
}
"""Contrast is checked in both themes, and layout at both sizes."""


@pytest.mark.parametrize(
    "views",
    [pytest.param((("phone", "light"),), id="phone"), pytest.param(tuple(CHECKS), id="all", marks=pytest.mark.long)],
)
def test_every_page_passes_layout_and_accessibility_checks(screen: Screen, sample: Sample, views: Views) -> None:
    violations = []
    with screen.emulate(size=views[0][0], motion="reduce"):  # Disable transitions, so that colours are final.
        for name, path in PAGES.items():
            screen.open(path.format(**vars(sample)))
            for size, theme in views:
                with screen.emulate(size=size, theme=theme, motion="reduce"):
                    found = [(check, error) for check in CHECKS[size, theme] for error in screen.check(check)]
                    if found or (size, theme) == ("desktop", "light"):
                        screen.screenshot(SCREENSHOTS / f"{name}-{size}-{theme}.png")
                violations += [f"{name} on a {size}, {theme}: {check}: {error}" for check, error in found]
    assert violations == []


def axe_findings(screen: Screen, name: str, views: Views) -> list[str]:
    screen.until("the sections are unfolded", UNFOLD)
    found = []
    for size, theme in views:
        with screen.emulate(size=size, theme=theme, motion="reduce"):
            found += [f"{name} on a {size}, {theme}: {violation}" for violation in screen.axe()]
    return found


@pytest.mark.parametrize("views", VIEWS)
@pytest.mark.long
def test_axe_finds_nothing_on_any_page_or_dialog(screen: Screen, sample: Sample, views: Views) -> None:
    found = []
    for name, path in PAGES.items():
        screen.open(path.format(**vars(sample)))
        if name == "new":
            screen.press("Create job")
            screen.see("Some fields are invalid")
        if name == "overview":
            screen.press("Verify")
            screen.see("unaccounted", "[aria-label=Verification]")
        found += axe_findings(screen, name, views)
        for label in DIALOGS.get(path, ()):
            screen.press(label)
            screen.find("dialog[open]")
            found += axe_findings(screen, label, views)
            screen.until("the dialog closes", "document.querySelector('dialog[open]').close(); return true")
    screen.click("#zone")
    found += axe_findings(screen, "time zone", views)
    screen.open("/ui/jobs")
    screen.click("tbody input[type=checkbox]")
    found += axe_findings(screen, "selection", views)
    screen.press("Pause")
    screen.see("1 job", "dialog")
    found += axe_findings(screen, "bulk action", views)
    assert not found, "\n".join(found)


@pytest.mark.parametrize("views", VIEWS)
def test_axe_finds_nothing_in_the_sign_in_dialog_until_a_label_is_removed(guarded: Guarded, views: Views) -> None:
    screen = guarded.screen
    screen.driver.get(f"{screen.url}/ui")
    screen.find("dialog[open]")
    assert axe_findings(screen, "sign-in", views) == []
    screen.until("it is removed", "document.querySelector('dialog button').textContent = ''; return true")
    assert [violation.partition(":")[0] for violation in screen.axe()] == ["button-name"]


@pytest.mark.long
def test_axe_finds_nothing_in_the_api_explorer(screen: Screen) -> None:
    screen.driver.get(f"{screen.url}/docs")
    screen.find(".opblock")
    found = axe_findings(screen, "explorer", (("desktop", "light"), ("phone", "dark")))
    assert not found, "\n".join(found)


@pytest.mark.long
def test_history_rows_take_one_line(guarded: Guarded) -> None:
    screen, backend = guarded.screen, guarded.backend
    job_id = backend.create_job(max_retries=0)
    for number in range(18):
        backend.finish(backend.fire(job_id), outcome="failed" if number % 3 else "succeeded", detail=LONG)
    guarded.sign_in()
    screen.open(f"/ui/jobs/{job_id}")
    for size in ("desktop", "phone"):
        with screen.emulate(size=size):
            script = "const e = document.querySelector('table.history tbody'); return e?.rows[17] && e.offsetHeight"
            height = screen.until("18 runs are listed", script)
            screen.screenshot(SCREENSHOTS / f"history-{size}.png")
            assert height <= 18 * 38
            assert screen.check("overflow") == []


def test_form_sections_are_folded_unless_they_hold_an_error_or_a_value(screen: Screen, node: DevNode) -> None:
    visible = "return [...document.querySelectorAll('.field [name]')].filter(e => e.checkVisibility()).map(e => e.name)"
    required = ["name", "schedule", "target.type", "target.url"]
    screen.open("/ui/new")
    assert screen.until("the form is shown", visible) == required
    for label, text in {"Name": "folded", "Schedule": "0 9 29 2 *", "URL": node.url, "Retries": "999"}.items():
        screen.fill(label, text)
    screen.see("09:00", ".preview-description")
    screen.click("form details[open] > summary")
    assert screen.until("the form is shown", visible) == required
    screen.press("Create job")
    screen.until("the invalid field has the focus", "return document.activeElement.name === 'max_retries'")
    job_id = node.create("plain", target={"type": "http", "url": node.url})
    screen.open(f"/ui/jobs/{job_id}/edit")
    assert screen.until("the form is shown", visible) == required
    node.call("PATCH", f"/v1/jobs/{job_id}", {"max_retries": 0})
    screen.open(f"/ui/jobs/{job_id}/edit")
    assert {"max_retries", "tz"} & set(screen.until("the form is shown", visible)) == {"max_retries"}


def test_form_saves_a_success_text_and_warns_of_a_secret_in_args(screen: Screen) -> None:
    screen.open("/ui/new")
    fields = {"Name": "warned", "Schedule": "0 9 29 2 *", "URL": "http://127.0.0.1:9/", "Success text": "all done"}
    for label, text in (fields | {"Arguments": '"${secret:key}"'}).items():
        screen.fill(label, text)
    screen.press("Create job")
    screen.see("Job created. args contains ${secret:", ".toast")
    screen.press("Edit")
    assert screen.field("Success text").get_attribute("value") == "all done"
    screen.fill("Success text", "done")
    screen.press("Save")
    screen.see("Saved. args contains ${secret:", ".toast")


@pytest.mark.parametrize("views", VIEWS[:2])
def test_dialogs_and_field_errors_pass_accessibility_checks(screen: Screen, sample: Sample, views: Views) -> None:
    violations = []
    for size, theme in views:
        with screen.emulate(size=size, theme=theme):
            screen.open(f"/ui/jobs/{sample.job_id}")
            screen.press("Pause")
            screen.see("Pause job", "dialog")
            violations += [*screen.check("contrast"), *screen.check("overflow"), *screen.check("accessibility")]
            screen.screenshot(SCREENSHOTS / f"dialog-{size}-{theme}.png")
            screen.press("Go back")
            screen.open("/ui/new")
            screen.fill("Schedule", "61 * * * *")
            screen.see("61", "#preview")
            screen.press("Create job")
            screen.until("a field error is shown", "return !!document.querySelector('[name=name][aria-invalid]')")
            violations += [*screen.check("contrast"), *screen.check("overflow"), *screen.check("accessibility")]
            screen.screenshot(SCREENSHOTS / f"errors-{size}-{theme}.png")
    assert violations == []


def test_reduced_motion_disables_animations(screen: Screen) -> None:
    with screen.emulate(motion="reduce"):
        screen.open("/ui/jobs")
        screen.driver.execute_script(  # type: ignore[no-untyped-call]
            "const made = document.createElement('span'); made.className = 'spinner'; document.body.append(made)"
        )
        assert screen.check("motion") == []
    with screen.emulate():
        assert screen.check("motion") != []


def test_links_navigate_without_a_reload(screen: Screen, sample: Sample) -> None:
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


def test_cluster_page_lists_workers(screen: Screen, node: DevNode, sample: Sample) -> None:
    with node.worker("gpu-1"):
        for size in ("desktop", "phone"):
            with screen.emulate(size=size):
                screen.open("/ui/cluster")
                screen.see("1 live, 1 available")
                screen.see("pool=gpu")
                screen.screenshot(SCREENSHOTS / f"workers-{size}.png")
                assert [problem for check in CHECKS[size, "light"] for problem in screen.check(check)] == []
