"""User workflows in the dashboard, against a real node."""

import shlex
from pathlib import Path

import pytest
from selenium.webdriver.common.keys import Keys

from node.base.clock import unix_ms
from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen

HOSTILE = "<img src=x onerror=alert(1)>"


def test_create_job_with_a_live_schedule_preview(screen: Screen, node: DevNode) -> None:
    screen.open("/ui/jobs")
    screen.press("New job")
    screen.fill("Name", "made-in-a-browser")
    screen.fill("Schedule", "0 2 * * mon-fri")
    screen.fill("Time zone", "Europe/Berlin")
    screen.see("At 02:00 on weekdays", "#preview")
    screen.see("The schedule is defined in Europe/Berlin", "#preview")
    screen.until("ten ticks", "return document.querySelectorAll('#preview li').length >= 10")
    screen.field("Type").send_keys("noop")
    screen.fill("Labels", "env=prod")
    screen.press("Create job")
    screen.see("made-in-a-browser", "h1")
    [job] = node.call("GET", "/v1/jobs?name=made-in-a-browser")["items"]
    assert (job["schedule"], job["tz"], job["labels"]) == ("0 2 * * mon-fri", "Europe/Berlin", {"env": "prod"})
    assert screen.driver.current_url == f"{node.url}/ui/jobs/{job['job_id']}"


@pytest.mark.long
def test_form_previews_an_anchored_interval_and_creates_a_delayed_job(screen: Screen, node: DevNode) -> None:
    weekly = node.create("anchored", schedule="@every 1w", starts_at="2099-01-06T18:00:00", tz="Europe/Berlin")
    screen.open(f"/ui/jobs/{weekly}/edit")
    screen.fill("Schedule", "@every 2w")
    screen.see("other Tuesday at 18:00", "#preview")
    screen.open("/ui/new")
    screen.fill("Name", "delayed")
    screen.click("fieldset .radios label:nth-child(3) input[type=radio]")
    screen.fill("Run in", "3d")
    screen.field("Type").send_keys("noop")
    screen.press("Create job")
    screen.see("delayed", "h1")
    job = node.call("GET", "/v1/jobs/delayed")
    assert unix_ms(job["run_at"]) - unix_ms(job["created_at"]) == 3 * 86_400_000


def test_validation_errors_appear_at_their_fields(screen: Screen, node: DevNode) -> None:
    screen.open("/ui/new")
    screen.fill("Schedule", "61 * * * *")
    screen.see("61", "#preview")
    assert error_at(screen, "Schedule")
    screen.fill("Schedule", "@hourly")
    screen.until("the error is gone", "return !document.querySelector('[aria-invalid]')")
    screen.fill("Name", "refused")
    screen.field("Type").send_keys("noop")
    screen.fill("Attempt timeout (s)", "-5")
    screen.press("Create job")
    screen.see("Attempt timeout (s)", "[role=alert]")
    assert "must be" in error_at(screen, "Attempt timeout (s)")
    assert screen.driver.switch_to.active_element == screen.field("Attempt timeout (s)")
    screen.fill("Attempt timeout (s)", "soon")
    screen.press("Create job")
    assert "number" in error_at(screen, "Attempt timeout (s)")
    assert node.call("GET", "/v1/jobs?name=refused")["items"] == []


@pytest.mark.long
def test_yaml_job_template_is_rejected_with_a_remedy(screen: Screen) -> None:
    screen.open("/ui/new")
    screen.field("Type").send_keys("kubernetes")
    screen.find("[name='target.job_template']").send_keys("spec: {}")
    screen.press("Create job")
    screen.see("horae k8s import", ".field-error")


def test_the_form_creates_no_team_silently(screen: Screen, node: DevNode) -> None:
    screen.open("/ui/new")
    screen.fill("Name", "first-of-its-team")
    screen.fill("Schedule", "@yearly")
    screen.field("Type").send_keys("noop")
    for team, message in (("defualt", 'did you mean "default"'), ("legal", "in the new team legal")):
        screen.fill("Team", team)
        screen.press("Create job")
        screen.see(message)
    node.call("DELETE", "/v1/jobs/first-of-its-team?team=legal")


def test_editing_a_job_that_files_manage_shows_a_warning(screen: Screen, node: DevNode) -> None:
    source = {"name": "files:git.example/shop", "keys": ["jobs/a.yaml", "default/managed"]}
    screen.open(f"/ui/jobs/{node.create('managed', source=source)}/edit")
    screen.see("managed by jobs/a.yaml in git.example/shop", "[role=note]")
    screen.open(f"/ui/jobs/{node.create('copied', source=source)}/edit")
    screen.see("Edit copied", "h1")
    assert "managed by" not in screen.find("main").text


def test_job_page_links_to_its_group(screen: Screen, node: DevNode) -> None:
    node.call("PUT", "/v1/groups/ledger", {"max_concurrent": 1})
    screen.open(f"/ui/jobs/{node.create('grouped', group='ledger')}")
    screen.press("ledger")
    screen.see("of 1", "tbody")


@pytest.mark.long
def test_edit_preserves_untouched_fields(screen: Screen, node: DevNode) -> None:
    secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
    target = {"type": "http", "url": "https://a.example", "headers": {"X-A": "1"}, "signing_secret": secret}
    target["oauth2"] = {"token_url": "https://b.example", "client_id": "a", "client_secret": "${secret:a}"}
    job_id = node.create("changed", target=target, args={"kind": "daily"}, run_on={"zone": "a"})
    before = node.call("GET", f"/v1/jobs/{job_id}")
    screen.open(f"/ui/jobs/{job_id}/edit")
    assert screen.field("OAuth2 client ID").get_attribute("value") == "a"
    assert not screen.find("[name='target.aws.region']").is_displayed()
    screen.fill("Attempt timeout (s)", "1m30s")
    screen.press("Save")
    screen.see("changed", "h1")
    screen.see("1 min 30 s", "dl")
    after = node.call("GET", f"/v1/jobs/{job_id}")
    kept = [name for name in before if name not in ("version", "updated_at", "timeout_s", "stats", "next_run_at")]
    assert {name: after[name] for name in kept} == {name: before[name] for name in kept}
    assert (after["timeout_s"], after["version"]) == (90, before["version"] + 1)


def test_edit_adds_a_destination_and_keeps_a_masked_one(screen: Screen, node: DevNode) -> None:
    job_id = node.create("alerting", notify={"to": ["slack://a/b/hunter2"]})
    [masked] = node.call("GET", f"/v1/jobs/{job_id}")["notify"]["to"]
    screen.open(f"/ui/jobs/{job_id}/edit")
    screen.fill("Destinations", f"{masked}\nsyslog://x")
    screen.press("Save")
    screen.see("not a supported service", "[role=alert]")
    screen.fill("Destinations", f"{masked}\n${{secret:pager}}")
    screen.press("Save")
    screen.see("alerting", "h1")
    screen.see("Next run", "dl")
    assert node.call("GET", f"/v1/jobs/{job_id}")["notify"]["to"] == [masked, "${secret:pager}"]


def test_edit_is_rejected_after_a_concurrent_change(screen: Screen, node: DevNode) -> None:
    job_id = node.create("contested")
    screen.open(f"/ui/jobs/{job_id}/edit")
    node.call("PATCH", f"/v1/jobs/{job_id}", {"priority": 8})
    screen.fill("Retries", "1")
    screen.press("Save")
    screen.see("modified", "[role=alert]")
    assert node.call("GET", f"/v1/jobs/{job_id}")["max_retries"] == 3


def test_command_is_shown_with_shell_quoting(screen: Screen, node: DevNode) -> None:
    argv = ["/bin/sh", "-c", "echo it's $HOME", ""]
    screen.open(f"/ui/jobs/{node.create('quoted', target={'type': 'command', 'argv': argv})}")
    assert screen.text_of("dd code", "/bin/sh") == r"""/bin/sh -c "echo it's \$HOME" ''"""


def test_run_log_streams_live_as_plain_text(screen: Screen, node: DevNode, tmp_path: Path) -> None:
    go_on = shlex.quote(str(tmp_path / "go-on"))
    script = f"echo '{HOSTILE}'; until test -e {go_on}; do sleep 0.05; done; echo the end"
    job_id = node.create(f"talks {HOSTILE}", target={"type": "command", "argv": ["sh", "-c", script]})
    screen.open(f"/ui/jobs/{job_id}")
    screen.press("Run now")
    screen.see(HOSTILE, ".log")
    screen.see(HOSTILE, "h1")
    screen.see("running", ".badge")
    assert "the end" not in screen.text_of(".log", HOSTILE)
    (tmp_path / "go-on").touch()
    screen.see("the end", ".log")
    screen.see("Complete")
    screen.see("succeeded", "dl .badge")
    assert screen.driver.execute_script("return document.querySelectorAll('main img').length") == 0  # type: ignore[no-untyped-call]


def test_job_and_waiting_run_show_the_required_tags(screen: Screen, node: DevNode) -> None:
    job_id = node.create("placed", run_on={"disk_type": "ssd"})
    screen.open(f"/ui/jobs/{job_id}")
    screen.see("one node with disk_type=ssd", "dl")
    screen.open(f"/ui/runs/{node.run(job_id)}")
    screen.see("no live node has the tags disk_type=ssd", "dl")


def test_run_on_all_nodes_shows_the_result_of_each_node(screen: Screen, node: DevNode) -> None:
    target = {"type": "command", "argv": ["sh", "-c", "echo from the node; exit 3"]}
    screen.open(f"/ui/runs/{node.run(node.create('everywhere', target=target, all_nodes=True, max_retries=0))}")
    screen.see("0 of 1 succeeded", "dl")
    screen.see("exit code 3", "tbody")
    screen.click("tbody a")
    screen.see("from the node", ".log")
    screen.see("run on all nodes", "dl a")


@pytest.mark.long
def test_cancel_run(screen: Screen, node: DevNode) -> None:
    run_id = node.run(node.create("sleeps", target={"type": "command", "argv": ["sleep", "60"]}))
    screen.open(f"/ui/runs/{run_id}")
    screen.press("Cancel run", "main")
    screen.see("Cancel this run?", "dialog")
    screen.press("Cancel run", "dialog")
    screen.see("cancelled", "dl .badge")
    node.wait_for_state(run_id, "cancelled")


@pytest.mark.long
def test_pause_filter_by_state_and_resume(screen: Screen, node: DevNode) -> None:
    job_id = node.create("pausable")
    screen.open(f"/ui/jobs/{job_id}")
    screen.press("Pause")
    screen.field("Reason (optional, visible to other users)").send_keys("database migration", Keys.ENTER)
    screen.see("paused", "dl .badge")
    screen.see("database migration", ".explanation")
    screen.open("/ui?state=paused&q=pausable")
    screen.see("pausable", "tbody")
    screen.press("pausable")
    screen.press("Resume")
    screen.see("active", "dl .badge")
    assert node.call("GET", f"/v1/jobs/{job_id}")["state"] == "active"


def test_cluster_pause_is_shown_outside_the_cluster_page(screen: Screen, node: DevNode) -> None:
    node.call("POST", "/v1/cluster:pause", {"reason": "database maintenance"})
    try:
        screen.open("/ui/dead")
        screen.see("database maintenance", "#pause")
    finally:
        node.call("POST", "/v1/cluster:resume", {})
    screen.press("Jobs")
    screen.until("the banner is hidden", "return !document.getElementById('pause').checkVisibility()")


def test_delete_job_requires_confirmation(screen: Screen, node: DevNode) -> None:
    job_id = node.create("goes")
    screen.open(f"/ui/jobs/{job_id}")
    screen.press("Delete")
    screen.press("Go back")
    assert node.call("GET", f"/v1/jobs/{job_id}")["name"] == "goes"
    screen.press("Delete")
    screen.press("Delete job", "dialog")
    screen.see("Jobs", "h1")
    screen.open(f"/ui/jobs/{job_id}")
    screen.see("Job not found", "h1")


def test_create_job_with_keyboard_only(screen: Screen, node: DevNode) -> None:
    screen.open("/ui/jobs")
    screen.keys(Keys.TAB)
    assert screen.driver.switch_to.active_element.text == "Skip to content"
    screen.keys("/")
    assert screen.driver.switch_to.active_element.get_attribute("id") == "filter-q"
    screen.open("/ui/jobs")
    screen.tab_to("New job")
    screen.keys(Keys.ENTER)
    screen.see("New job", "h1")
    screen.wait_until_loaded()
    screen.tab_to("Name")
    screen.keys("by-hand")
    screen.tab_to("Schedule")
    screen.keys("@every 1h")
    screen.tab_to("Type")
    screen.keys("noop")
    screen.tab_to("Create job")
    screen.keys(Keys.ENTER)
    screen.see("by-hand", "h1")
    assert len(node.call("GET", "/v1/jobs?name=by-hand")["items"]) == 1


def error_at(screen: Screen, label: str) -> str:
    """Return the error and hint that a screen reader announces for the field."""
    control = screen.field(label)
    screen.until(f"{label} is invalid", "return arguments[0].ariaInvalid === 'true'", control)
    script = (
        "const ids = arguments[0].getAttribute('aria-describedby').split(' ');"
        "return ids.map(id => document.getElementById(id).innerText)"
    )
    texts: list[str] = screen.driver.execute_script(script, control)  # type: ignore[no-untyped-call]
    return " ".join(texts)


@pytest.mark.long
def test_a_job_that_reached_max_runs_shows_no_future_ticks(screen: Screen, node: DevNode) -> None:
    job_id = node.create("limited", schedule="@every 1s", max_runs=1)
    screen.open(f"/ui/jobs/{job_id}")
    screen.see("max_runs", "[aria-label='Next runs']")
