"""A cause is the same for all runs that fail in the same way."""

import pytest
from msgspec.structs import replace

from statemachine.dead.causes import cause_of
from statemachine.model.records import Attempt, AttemptOutcome, FanOut
from tests.support.statemachine.history import DEAD_RUN


@pytest.mark.parametrize(
    ("detail", "cause"),
    [
        ("HTTP 503 Try again at 07:35, request 8f1c", "HTTP 503"),
        ("exit code 137 (SIGKILL)", "exit code 137"),
        ("BackoffLimitExceeded: container main exited with code 2: row 812 is bad", "exit code 2"),
        ("BackoffLimitExceeded: container main exited with code 137 (OOMKilled)", "out of memory"),
        ("killed by SIGXCPU (cpu_s exceeded)", "killed by SIGXCPU"),
        ("gRPC UNAVAILABLE: connection refused by 10.0.0.7", "gRPC UNAVAILABLE"),
        ("cannot connect to 10.0.0.7:443: Connection refused", "connection refused"),
        ("cannot resolve db-17.internal: Name or service not known", "DNS error"),
        ("the TLS certificate of a:443 is not trusted: expired", "TLS error"),
        ("team t has no secret key; run `horae secret set key --team t`", "secret unavailable"),
        ("cannot get the image registry.test/app:1: connection refused", "image unavailable"),
        ("cannot start a container of the image app: network shop not found", "container cannot start"),
        ("the Job was not created: exceeded quota", "Job refused"),
        ("gRPC ORDER_8812: made up by a target", "other error"),
        ("exit code 88128812", "other error"),
        (None, "other error"),
    ],
)
def test_cause_of_a_failed_attempt(detail: str | None, cause: str) -> None:
    attempt = Attempt(attempt=1, node="n1", outcome=AttemptOutcome.FAILED, detail=detail)
    assert cause_of(replace(DEAD_RUN, reason="failed", attempts=(attempt,))) == cause


def test_reason_takes_precedence_over_an_earlier_attempt() -> None:
    attempt = Attempt(attempt=1, node="n1", outcome=AttemptOutcome.FAILED, detail="HTTP 500")
    assert cause_of(replace(DEAD_RUN, reason="node_unavailable: n1 is down", attempts=(attempt,))) == "node unavailable"
    assert cause_of(replace(DEAD_RUN, reason="failed: on 1 of 3 nodes", fan_out=FanOut(dead=1))) == "failed on nodes"
