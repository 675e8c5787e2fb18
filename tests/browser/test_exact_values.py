"""The job form preserves empty values, spaces and line breaks."""

from typing import Any

import pytest

from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen
from tests.support.marks import long_cases


@pytest.mark.parametrize(
    ("name", "label", "before", "after"),
    [
        ("script", "Program and arguments", {"argv": ["sh", "-c", "cd /\nold"]}, {"argv": ["sh", "-c", "cd /\nnew"]}),
        *long_cases(
            ("blanks", "Environment", {"env": {"PROMPT": "old> "}}, {"env": {"PROMPT": "new> "}}),
            ("empty", "Program and arguments", {"argv": ["grep", "", "old"]}, {"argv": ["grep", "", "new"]}),
            ("return", "Program and arguments", {"argv": ["tr", "a\rb", "old"]}, {"argv": ["tr", "a\rb", "new"]}),
            ("lines", "Environment", {"env": {"KEY": "a\nb", "AGE": "old"}}, {"env": {"KEY": "a\nb", "AGE": "new"}}),
        ),
    ],
)
def test_editing_one_word_preserves_the_rest_of_the_field(
    screen: Screen, node: DevNode, name: str, label: str, before: dict[str, Any], after: dict[str, Any]
) -> None:
    job_id = node.create(f"exact-{name}", target={"type": "command", "argv": ["true"], **before})
    target = node.call("GET", f"/v1/jobs/{job_id}")["target"]
    screen.open(f"/ui/jobs/{job_id}/edit")
    screen.fill(label, str(screen.field(label).get_property("value")).replace("old", "new"))
    screen.press("Save")
    screen.see("Saved.")
    assert node.call("GET", f"/v1/jobs/{job_id}")["target"] == target | after


def test_editing_a_body_keeps_its_carriage_returns(screen: Screen, node: DevNode) -> None:
    job_id = node.create("exact-body", target={"type": "http", "url": "http://127.0.0.1:9/", "body": "a\r\nold\r\n"})
    screen.open(f"/ui/jobs/{job_id}/edit")
    screen.fill("Body", str(screen.field("Body").get_property("value")).replace("old", "new"))
    screen.press("Save")
    screen.see("Saved.")
    assert node.call("GET", f"/v1/jobs/{job_id}")["target"]["body"] == "a\r\nnew\r\n"
