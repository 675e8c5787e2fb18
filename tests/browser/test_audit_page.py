"""The Audit page shows the outcome that the caller got, the real action and an unambiguous caller."""

import json
import urllib.error
import urllib.request
from dataclasses import replace

import pytest

from tests.support.browser.guarded import Guarded
from tests.support.httpapi.backend import JOB

CELLS = """return [...document.querySelectorAll('tbody tr')].map((row) => ({
  cells: [...row.cells].map((cell) => cell.innerText.split('\\n')[0].trim()),
  isGreen: row.querySelector('.tone-good') !== null,
}))"""


def rows(guarded: Guarded, query: str = "") -> list[tuple[str, str, str, str, bool]]:
    """Open the page. Return each row's caller, action, version and outcome, and whether that is green."""
    guarded.sign_in()
    guarded.screen.open(f"/ui/audit?{query}")
    guarded.screen.find("tbody tr")
    found = guarded.screen.driver.execute_script(CELLS)  # type: ignore[no-untyped-call]
    return [(row["cells"][1], row["cells"][2], row["cells"][4], row["cells"][5], row["isGreen"]) for row in found]


def create_with_key(guarded: Guarded) -> str:
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {guarded.other_token}"}
    request = urllib.request.Request(f"{guarded.screen.url}/v1/jobs", json.dumps(JOB).encode(), headers)
    request.add_header("Idempotency-Key", "k")
    with urllib.request.urlopen(request, timeout=30) as response:
        return str(json.load(response)["job_id"])


def test_refused_create_is_not_shown_as_a_success(guarded: Guarded) -> None:
    guarded.call("DELETE", f"/v1/jobs/{create_with_key(guarded)}")
    with pytest.raises(urllib.error.HTTPError, match="409") as refusal:
        create_with_key(guarded)
    refusal.value.close()
    assert [row[1:] for row in rows(guarded, "verb=put_job")] == [
        ("create job", "\N{EN DASH}", "already deleted", False),
        ("create job", "created", "ok", True),
    ]


@pytest.mark.long
def test_reset_of_a_team_and_pause_of_a_group_are_named(guarded: Guarded) -> None:
    guarded.call("PUT", "/v1/teams/billing", {"weight": 2})
    guarded.call("DELETE", "/v1/teams/billing")
    guarded.call("PUT", "/v1/groups/db", {"max_concurrent": 1})
    guarded.call("POST", "/v1/groups/db:pause", {})
    pause, _, reset, _ = rows(guarded)
    assert (pause[1:3], reset[1:3]) == (("pause group", "1 → 2"), ("reset team", "1 → defaults"))
    guarded.screen.field("Action").send_keys("pause group")
    guarded.screen.until("one row is left", "return document.querySelectorAll('tbody tr').length === 1")


def test_editor_cannot_pass_for_the_administrator(guarded: Guarded) -> None:
    screen = guarded.screen
    job_id = guarded.call("POST", "/v1/jobs", JOB | {"team": "billing"})["job_id"]
    namesake = guarded.backend.create_token("editor", "billing", name="colleague")
    replace(guarded, other_token=namesake).call("POST", f"/v1/jobs/{job_id}:pause", {})
    assert [row[0] for row in rows(guarded)] == ["token:billing/colleague", "token:*/colleague"]
    screen.press("token:*/colleague", "tbody")
    screen.until("one row is left", "return document.querySelectorAll('tbody tr').length === 1")
    screen.see("create job", "tbody")
