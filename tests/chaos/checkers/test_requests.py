"""Keys that are used again, and what is beyond a limit."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.reads import idempotency_keys_hold, invalid_requests_are_rejected, repeats_are_accepted
from chaos.checkers.verdict import Checker
from chaos.history.events import History, Operation
from tests.support.chaos.histories import GONE, GOOD, JOB


def asked(kind: Any, **changes: Any) -> History:
    values = {"kind": kind, "node": "n1", "invoked_s": 1.0, "ended_s": 2.0, "result": "ok", "original_job_id": JOB}
    return replace(GOOD, operations=[Operation(**{**values, **changes})])


BAD: list[tuple[str, Checker, History, str]] = [
    ("another answer under a key", idempotency_keys_hold, asked("repeat", subject=GONE), GONE),
    ("another job under a key", idempotency_keys_hold, asked("misuse", subject=GONE), GONE),
    ("the first job for another request", idempotency_keys_hold, asked("misuse", subject=JOB), JOB),
    ("a repeat that is refused", repeats_are_accepted, asked("repeat", result="fail", error_status=409), "409"),
    ("a late one", repeats_are_accepted, asked("repeat", result="info", error_status=422), "422"),
    ("too much that is taken", invalid_requests_are_rejected, asked("excess"), "ok"),
    (
        "too much that breaks the node",
        invalid_requests_are_rejected,
        asked("excess", result="info", error_status=500),
        "500",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "the same answer": (idempotency_keys_hold, asked("repeat", subject=JOB)),
    "no answer": (idempotency_keys_hold, asked("repeat", result="info")),
    "a misuse that is refused": (idempotency_keys_hold, asked("misuse", result="fail", error_status=409)),
    "a repeat that is answered": (repeats_are_accepted, asked("repeat", subject=JOB)),
    "a repeat at a full disk": (repeats_are_accepted, asked("repeat", result="fail", error_status=507)),
    "a repeat that nobody answered": (repeats_are_accepted, asked("repeat", result="fail")),
    "too much that is refused": (invalid_requests_are_rejected, asked("excess", result="fail", error_status=422)),
    "too much that nobody answered": (invalid_requests_are_rejected, asked("excess", result="fail")),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []
