"""Jobs share the preparation of a target, and get nothing of each other's."""

from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from executor.base.interface import OutcomeKind
from executor.base.masking import SecretValue
from executor.http.egress import EgressRules
from executor.http.executor import HttpExecutor
from node.runner import shared_targets
from node.runner.assignment import AttemptBuilder
from node.runner.target_secrets import CachedSecrets, SecretMissing
from statemachine.model.records import Job, Sealed
from statemachine.model.targets import HttpTarget
from statemachine.store.keys import run_id_of
from tests.support.executor.servers import Recorder, run, serving
from tests.support.marks import example_count
from tests.support.node.runner import claim

BEARER = {"Authorization": "Bearer ${secret:api}"}


class Node:
    """A builder with the real HTTP executor. It is also the source of the secrets, and opens sealed texts."""

    def __init__(self):
        self.http = HttpExecutor()
        self.values = {("red", "api"): "red-value", ("blue", "api"): "blue-value"}
        self.secrets = CachedSecrets(self)
        callbacks = SimpleNamespace(completion_token=lambda run_id, token: None)
        self.builder = AttemptBuilder(callbacks, self.secrets, executors={"http": self.http})

    def secret_value(self, team, name):
        if (team, name) not in self.values:
            raise SecretMissing(name)
        return SecretValue.of(self.values[team, name])

    def opened(self, job):
        [sealed] = job.sealed
        text = sealed.ciphertext.decode()
        fields = {"url": text} if sealed.keys[1] == "url" else {"headers": {sealed.keys[2]: text}}
        return replace(job, target=replace(job.target, **fields), sealed=())

    def build(self, url="http://shop.test/a", team="red", args=b"null", sealed=(), at_ms=1000, **fields):
        target = HttpTarget(url=url, **fields)
        job = Job(job_id="j", name="j", team=team, target=target, args=args, sealed=sealed, created_ms=0, updated_ms=0)
        one = claim(run_id_of("j", at_ms), team=team, release_ms=at_ms)
        return self.builder.build(SimpleNamespace(job_version=lambda *_: job), one)


def request_of(attempt):
    return attempt.definition.prepared.encode(attempt.assignment(0), 0).decode()


def are_shared(first, second):
    return first.definition.prepared.headers is second.definition.prepared.headers


def test_jobs_that_differ_in_path_and_args_share_their_preparation():
    node = Node()
    first, second = (node.build(f"http://shop.test/a/{n}?b={n}", args=b"%d" % n, headers=BEARER) for n in (1, 22))
    assert are_shared(first, second)
    assert request_of(second).startswith("POST /a/22?b=22 HTTP/1.1\r\n")
    assert request_of(second).endswith("\r\n\r\n22") and "Content-Length: 2\r\n" in request_of(second)
    assert second.definition.target["url"] == second.definition.resolved.target["url"] == "http://shop.test/a/22?b=22"


PIECES = ["/", "a", "?", "=", "&", "%2F", "%", "..", "#", "é", "|", "$", "${secret:api}", "token=", "@", ":"]
JOBS = st.fixed_dictionaries(
    {
        "url": st.builds(
            str.__add__,
            st.sampled_from(["http://shop.test", "https://me:pw@shop.test:444", "https://hooks.slack.com/services"]),
            st.lists(st.sampled_from(PIECES), max_size=5).map("".join),
        ),
        "team": st.sampled_from(["red", "blue"]),
        "args": st.sampled_from([b"null", b"1", b'{"a":2}']),
        "method": st.sampled_from(["GET", "POST"]),
        "body": st.sampled_from([None, "", "${secret:api}"]),
    }
)


@settings(max_examples=example_count(100))
@given(st.lists(JOBS, min_size=2, max_size=6))
@example([{"method": "GET", "args": args} for args in (b"null", b"1", b"null")])
@example(
    [{"url": f"http://shop.test{path}"} for path in ("/a", "", "/?token=first", "/?token=other", "/${secret:api}")]
)
@example([{"body": body, "args": args} for body in (None, "text") for args in (b"1", b"2")])
def test_each_job_gets_the_request_and_the_masks_that_it_would_get_alone(jobs):
    node = Node()
    for fields in jobs:
        definition = node.build(**fields).definition
        job = definition.job
        assert definition.target == msgspec.to_builtins(job.target)
        try:
            alone = node.secrets.resolve(job, definition.target, None)
        except ValueError:
            assert definition.prepared is None
            continue
        assert definition.prepared == node.http.prepare(alone.target, job.args)
        assert (definition.resolved.values if definition.needs_secrets else ()) == alone.values


def test_a_team_never_gets_the_secret_of_another():
    node = Node()
    red, blue, green = (node.build(team=team, headers=BEARER) for team in ("red", "blue", "green"))
    assert "Bearer red-value\r\n" in request_of(red) and "Bearer blue-value\r\n" in request_of(blue)
    assert (green.definition.resolved, green.definition.prepared) == (None, None)


def test_a_shared_target_does_not_outlive_its_secret():
    node = Node()
    node.build(headers=BEARER)
    node.values["red", "api"] = "rotated"
    node.secrets.clear()
    assert "Bearer rotated\r\n" in request_of(node.build("http://shop.test/b", headers=BEARER))
    del node.values["red", "api"]
    node.secrets.clear()
    assert node.build("http://shop.test/c", headers=BEARER).definition.prepared is None


def sealed_as(text, *keys):
    return (Sealed(keys=("target", *keys), data_key="k", ciphertext=text.encode()),)


def test_jobs_share_a_sealed_credential_only_if_each_has_it():
    node = Node()
    first, same, other = (
        node.build(f"http://shop.test/{path}", headers={"Cookie": "***"}, sealed=sealed_as(text, "headers", "Cookie"))
        for path, text in (("a", "first"), ("b", "first"), ("c", "other"))
    )
    assert are_shared(first, same) and request_of(same).startswith("POST /b ")
    assert "Cookie: first\r\n" in request_of(same) and "Cookie: other\r\n" in request_of(other)
    in_url = node.build("http://shop.test/***", sealed=sealed_as("http://shop.test/hidden", "url"))
    assert request_of(in_url).startswith("POST /hidden ")


async def test_a_shared_target_carries_no_egress_decision():
    node, strict, recorder = Node(), HttpExecutor(rules=EgressRules(allow_loopback=False)), Recorder()
    async with serving(recorder.record) as url:
        first, second = (node.build(f"{url}/{path}") for path in "ab")
        assert are_shared(first, second)
        assert (await run(node.http, first.assignment(0))).kind is OutcomeKind.SUCCEEDED
        assert "--allow-egress" in (await run(strict, second.assignment(0))).detail
        await node.http.close()
        await strict.close()
    assert len(recorder.requests) == 1


def test_the_cache_is_bounded_and_a_few_targets_too_many_do_not_empty_it(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(shared_targets, "CACHED_BYTES_MAX", 100_000)
    node = Node()
    first, second = ([node.build(body=letter * 10_000) for letter in "abcd"] for _ in range(2))
    assert list(map(are_shared, first, second, strict=True)) == [True, True, True, False]
    assert second[3].definition.size_bytes > second[0].definition.size_bytes + 30_000
    assert are_shared(*(node.build(body="d" * 10_000, at_ms=1000 + shared_targets.KEPT_MS) for _ in range(2)))
