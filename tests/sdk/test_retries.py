"""Retries and their backoff, on a fake clock."""

import copy
from collections.abc import Callable
from itertools import pairwise
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from horae_sdk import (
    AuthError,
    Client,
    ClientError,
    Conflict,
    Invalid,
    NoQuorum,
    NotFound,
    RateLimited,
    Refused,
    Unreachable,
)
from horae_sdk._async.client import RETRY_S, TIMEOUT_S
from horae_sdk._failover import BACKOFF_S_MAX, SILENCE_S

JOB: Any = {"name": "a", "run_in": 60, "target": {"type": "noop"}}
OK = httpx.Response(200, json={})
DOWN, LOST = httpx.ConnectError("down"), httpx.ReadTimeout("lost")
FROZEN, BLACK_HOLE = httpx.ReadTimeout(""), httpx.ConnectTimeout("")
"""Failures that take as long as the client waits."""


def problem(status: int, outcome: str = "definite", retry_after: str = "") -> httpx.Response:
    headers = {"Content-Type": "application/problem+json", "Retry-After": retry_after}
    return httpx.Response(status, json={"detail": "No.", "outcome": outcome}, headers=headers)


class Script:
    """Two nodes that give the responses in order, and then repeat the last one."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.frozen_host = ""
        self.times_s: list[float] = []
        self.requests: list[httpx.Request] = []

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def client(self, *responses: httpx.Response | Exception, **options: Any) -> Client:
        def respond(request: httpx.Request) -> httpx.Response:
            if request.url.host == self.frozen_host:
                self.sleep(request.extensions["timeout"]["read"])
                raise FROZEN
            if request.url.path == "/healthz":
                return OK
            response = responses[min(len(self.requests), len(responses) - 1)]
            self.requests.append(request)
            self.times_s.append(self.now_s)
            if response in (FROZEN, BLACK_HOLE):
                self.sleep(request.extensions["timeout"]["read" if response is FROZEN else "connect"])
            if isinstance(response, Exception):
                raise response
            return response

        return Client(**{"addresses": "a,b", **options}, transport=httpx.MockTransport(respond))


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> Script:
    script = Script()
    for module in ("_failover", "_sync.transport"):
        monkeypatch.setattr(
            f"horae_sdk.{module}.time", SimpleNamespace(monotonic=lambda: script.now_s, sleep=script.sleep)
        )
    return script


@pytest.mark.parametrize(
    "write",
    [
        lambda client: client.put_job(JOB),
        lambda client: client.create_job(JOB),
        lambda client: client.put_jobs([JOB]),
        lambda client: client.update_job("a", JOB),
        lambda client: client.patch_job("a", {"run_in": 0}),
        lambda client: client.run_job("a"),
    ],
)
def test_write_outlasts_an_election_with_one_key(script: Script, write: Callable[[Client], Any]) -> None:
    client = script.client(LOST, problem(503, "indefinite"), DOWN, problem(503), OK)
    write(client)
    write(client)
    keys = [request.headers["Idempotency-Key"] for request in script.requests]
    assert [key == keys[0] for key in keys] == [True] * 5 + [False]
    assert [request.url.host for request in script.requests] == list("abbabb")


@pytest.mark.parametrize("failure", [FROZEN, BLACK_HOLE, DOWN, problem(503)])
@pytest.mark.parametrize("deadline_s", [0.5, 2, 5])
def test_deadline_limits_all_tries(script: Script, failure: Any, deadline_s: float) -> None:
    with pytest.raises(ClientError):
        script.client(failure, deadline_s=deadline_s).put_job(JOB)
    assert 0 < script.now_s <= deadline_s


def test_next_call_avoids_the_node_that_used_up_the_deadline(script: Script) -> None:
    client = script.client(FROZEN, OK, deadline_s=1)
    with pytest.raises(Unreachable):
        client.put_job(JOB)
    client.put_job(JOB)
    assert [request.url.host for request in script.requests] == ["a", "b"]


@pytest.mark.parametrize(
    ("call", "waited_s"),
    [
        (lambda client: client.put_job(JOB), SILENCE_S),
        (lambda client: client.patch_job("a", {}), SILENCE_S),
        (lambda client: client.get_job("a"), SILENCE_S),
        (lambda client: client.delete_job("a"), SILENCE_S),
        (lambda client: client.put_jobs([JOB]), TIMEOUT_S),
        (lambda client: client.put_secret("a", "b"), TIMEOUT_S),
        (lambda client: client.verify_ticks(), TIMEOUT_S),
        (lambda client: list(client.backup()), 45),
    ],
)
def test_silent_node_is_left_unless_the_request_may_be_slow(script: Script, call: Any, waited_s: float) -> None:
    call(script.client(BLACK_HOLE, FROZEN, OK, addresses="a,b,c"))
    assert script.times_s == [0, SILENCE_S, SILENCE_S + waited_s]


@pytest.mark.parametrize(("options", "short_tries"), [({"retry_s": 0}, 0), ({"addresses": "a"}, 1), ({}, 2)])
def test_slow_cluster_gets_the_whole_timeout(script: Script, options: Any, short_tries: int) -> None:
    script.client(*[FROZEN] * short_tries, OK, **options).put_job(JOB)
    waits_s = [request.extensions["timeout"]["read"] for request in script.requests]
    assert waits_s == [SILENCE_S] * short_tries + [TIMEOUT_S]


def test_write_that_cannot_be_abandoned_is_not_sent_to_a_frozen_node(script: Script) -> None:
    script.frozen_host = "a"
    with pytest.raises(Refused) as failure:
        script.client(problem(422)).put_secret("a", "b")
    assert (script.now_s, failure.value.definite) == (SILENCE_S, True)
    hurried = script.client(OK, deadline_s=1)
    with pytest.raises(Unreachable):
        hurried.put_secret("a", "b")
    hurried.put_secret("a", "b")


def test_backoff_is_bounded(script: Script) -> None:
    with pytest.raises(Unreachable, match="HORAE_URL") as failure:
        script.client(DOWN).put_job(JOB)
    waits_s = [after - before for before, after in pairwise(script.times_s[::2])]
    assert waits_s[0] < waits_s[2] < waits_s[4] <= max(waits_s) <= BACKOFF_S_MAX
    assert RETRY_S - BACKOFF_S_MAX <= script.now_s <= RETRY_S
    assert (failure.value.definite, len(failure.value.tries)) == (True, 2)


def test_rate_limit_is_waited_for_on_the_same_node(script: Script) -> None:
    script.client(problem(429, retry_after="3"), OK).put_job(JOB)
    assert [request.url.host for request in script.requests] == ["a", "a"]
    assert 3 <= script.now_s < 4


def test_retry_after_beyond_the_deadline_raises_at_once(script: Script) -> None:
    with pytest.raises(RateLimited) as failure:
        script.client(problem(429, retry_after="3600")).put_job(JOB)
    assert (script.now_s, failure.value.retry_after_s) == (0, 3600)


@pytest.mark.parametrize("retry_after", ["-1", "nan", "Wed, 21 Oct 2026 07:28:00 GMT"])
def test_unusable_retry_after_is_ignored(script: Script, retry_after: str) -> None:
    script.client(problem(429, retry_after=retry_after), OK).put_job(JOB)
    assert 0 < script.now_s < 1


@pytest.mark.parametrize("last", [DOWN, problem(503), problem(429), problem(409), problem(422)])
@pytest.mark.parametrize("first", [DOWN, LOST, problem(503), problem(503, "indefinite")])
def test_outcome_stays_indefinite(script: Script, first: Any, last: Any) -> None:
    with pytest.raises(ClientError) as failure:
        script.client(first, last).put_job(JOB)
    may_be_applied = first is LOST or b"indefinite" in getattr(first, "content", b"")
    assert failure.value.definite is not may_be_applied
    assert ("may have been applied" in str(failure.value)) is may_be_applied


def test_write_without_a_key_is_repeated_only_if_it_was_not_applied(script: Script) -> None:
    with pytest.raises(ClientError) as failure:
        script.client(DOWN, problem(503), LOST, OK).create_token("ci", role="viewer")
    assert (len(script.requests), failure.value.definite) == (3, False)


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (400, Invalid),
        (422, Invalid),
        (401, AuthError),
        (403, AuthError),
        (404, NotFound),
        (409, Conflict),
        (412, Conflict),
        (500, Refused),
    ],
)
def test_conclusive_error_is_not_retried(script: Script, status: int, kind: type[Refused]) -> None:
    with pytest.raises(Refused) as failure:
        script.client(problem(status)).delete_job("a")
    assert (type(failure.value), len(script.requests)) == (kind, 1)


@pytest.mark.parametrize("before", [[], [LOST]])
@pytest.mark.parametrize("body", ["", "404 page not found", '{"detail": "Not Found"}'])
def test_404_from_another_server_is_not_a_missing_job(script: Script, before: list[Any], body: str) -> None:
    client = script.client(*before, httpx.Response(404, text=body))
    for call in (client.delete_job, client.get_job):
        with pytest.raises(Refused, match=r"404 from http://[ab].*not from Horae") as failure:
            call("a")
        assert type(failure.value) is Refused


@pytest.mark.parametrize(
    "error", [NoQuorum({"detail": "No.", "status": 503}, 2), Unreachable(["a: down"], definite=True)]
)
def test_error_can_be_copied_to_another_process(error: ClientError) -> None:
    copied = copy.deepcopy(error)  # as pickle does
    assert (str(copied), vars(copied)) == (str(error), vars(error))
