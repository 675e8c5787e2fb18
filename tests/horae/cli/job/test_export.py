"""Tests for `horae job export`."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from horae.cli.apply.diff import diff_job, read_desired
from horae.cli.job.manifest import manifest_of
from horae.cli.support.manifests import dump_yaml, read_manifests
from statemachine.model.targets import TARGET_TYPES
from tests.support.horae.cli import Horae, create, shown_job
from tests.support.marks import example_count

pytestmark = pytest.mark.slow

WORDS = st.sampled_from(["on", "no", "null", "~", "1e3", "089", "12:30", "*", "<<", "a: b", "#", "é"])
TEXT = WORDS | st.text("a1 \t\n\r\x1b\x85\u2028\ufeff😀'\"\\-:", max_size=6)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.floats(allow_nan=False, allow_infinity=False) | TEXT,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(TEXT, inner, max_size=2),
    max_leaves=4,
)
ENVIRONMENT = st.dictionaries(st.sampled_from(["A", "NO", "ON"]), TEXT)
SECRETS = st.sampled_from(["a-literal-signing-secret", "${secret:key}"])
TLS = st.sampled_from([{"ca_cert": "${secret:ca}"}, {"client_cert": "${secret:c}", "client_key": "${secret:k}"}])
TEMPLATE = {"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": "a:1"}]}}}}


def struct(required: dict[str, Any], **optional: Any) -> st.SearchStrategy[dict[str, Any]]:
    """Return a strategy for objects with the `required` values and some `optional` ones, each a strategy or a list."""
    choices = {
        name: st.sampled_from(values) if isinstance(values, list) else values for name, values in optional.items()
    }
    return st.fixed_dictionaries({name: st.just(value) for name, value in required.items()}, optional=choices)


TARGETS = {
    "noop": struct({"type": "noop"}),
    "http": struct(
        {"type": "http", "url": "https://a.example/"},
        method=["POST", "PUT"],
        headers=st.dictionaries(st.just("X-A"), st.sampled_from(["", "on", "1"])),
        body=TEXT,
        verify_tls=[True],
        follow_redirects=st.booleans(),
        signing_secret=SECRETS,
        heartbeat_s=[5, 7.5],
        tls=TLS,
        oauth2=struct(
            {"token_url": "https://t.example/", "client_id": "1", "client_secret": "${secret:s}"},
            client_auth=["basic", "body"],
            scopes=[[], ["a"]],
        ),
    ),
    "container": struct(
        {"type": "container", "image": "a:1"}, command=st.lists(WORDS, max_size=2), env=ENVIRONMENT, cpu=[0.5, 1]
    ),
    "command": struct(
        {"type": "command", "argv": ["ls", "1"]}, env=ENVIRONMENT, stdin=TEXT, cpu_s=[1], allow_daemons=st.booleans()
    ),
    "kubernetes": struct({"type": "kubernetes", "namespace": "no", "job_template": TEMPLATE}),
    "task": struct({"type": "task", "application": "no", "task": "1.0"}),
    "grpc": struct({"type": "grpc", "address": "a.example:1", "rpc": "a.B/C"}, request=["{}"], tls=TLS),
}
SCHEDULES = st.sampled_from(
    [
        {"schedule": "@every 5s"},
        {"schedule": "@every 5s", "tz": "Asia/Tokyo", "starts_at": "2020-01-01T00:00:00"},
        {"schedule": "*/5 * * * *", "tz": "UTC"},
        {"schedule": ["@every 1h", "@daily"], "tz": "UTC"},
        {"run_at": "2020-01-01T09:00:00", "tz": "Europe/Berlin"},
        {"run_at": "2040-01-01T09:00:00Z"},
    ]
)
FIELDS = struct(
    {"name": "1e3"},
    team=["default", "no"],
    args=VALUES,
    delivery=["at_least_once", "at_most_once"],
    max_retries=[0, 3],
    misfire_policy=["skip", "run_once"],
    priority=[0, "normal"],
    timeout_s=[60, 0.001, "5m"],
    backoff_jitter=[0, 1],
    misfire_window_s=[0],
    labels=st.dictionaries(st.just("on"), WORDS),
    notify=struct({"url": "https://n.example/"}, on=[[], ["dead", "recovered"]], signing_secret=SECRETS),
)


@pytest.mark.parametrize("kind", TARGET_TYPES)
@settings(max_examples=example_count(25), deadline=None)
@given(data=st.data())
def test_applying_an_export_changes_nothing(kind: str, data: st.DataObject, tmp_path_factory: Any) -> None:
    body = data.draw(FIELDS) | data.draw(SCHEDULES) | {"target": data.draw(TARGETS[kind])}
    definition = read_desired(body, team=None, now_ms=0).definition
    job = msgspec.json.decode(msgspec.json.encode(definition)) | {"state": "active"}
    file: Path = tmp_path_factory.getbasetemp() / "export.yaml"
    file.write_text(dump_yaml(manifest_of(job)))
    [document], errors = read_manifests([str(file)])
    assert (errors, diff_job(read_desired(document.body, team=None, now_ms=0), job)) == ([], [])


def test_export_omits_defaults_and_status(horae: Horae) -> None:
    create(horae, "--timeout", "5m", "--delivery", "at_most_once")
    assert horae("job", "export", "beat", "beat").stdout == (
        "name: beat\nteam: default\nschedule: '@every 5s'\ntarget:\n  type: noop\n"
        "timeout_s: 300\ndelivery: at_most_once\n"
    )


def test_jobs_are_selected(horae: Horae) -> None:
    create(horae, "--name", "b", "--team", "red", "--label", "env=prod")
    create(horae, "--name", "a")
    for flags, names in [("--all", "ab"), ("--team red", "b"), ("-l env", "b"), ("b a", "ba")]:
        assert [job["name"] for job in yaml.safe_load_all(horae("job", "export", *flags.split()).stdout)] == [*names]
    horae("job", "export", exit_code=2)
    assert horae("job", "export", "a", "c", exit_code=1).stdout == ""


@pytest.mark.parametrize("output", ["yaml", "json"])
def test_secrets_are_masked_and_kept(horae: Horae, output: str) -> None:
    flags = ("--name", "a", "--schedule", "@every 5s", "--url", "http://a.example", "--signing-secret-file", "-")
    horae("job", "create", *flags, input="first-signing-secret")
    exported = horae("job", "export", "a", "-o", output)
    assert "first-signing" not in exported.output and "default/a: target.signing_secret" in exported.stderr
    assert json.loads(horae("job", "apply", "-f", "-", input=exported.stdout).stdout)["summary"]["unchanged"] == 1
    horae("job", "delete", "a")
    assert "placeholder" in horae("job", "apply", "-f", "-", input=exported.stdout, exit_code=1).stderr


def test_paused_job_is_recreated_paused_and_with_its_source(horae: Horae) -> None:
    source = {"name": "dkron:prod", "keys": ["beat"], "digests": {}}
    body = {"name": "beat", "schedule": "@every 5s", "target": {"type": "noop"}, "source": source}
    horae("job", "apply", "-f", "-", input=json.dumps(body))
    horae("job", "pause", "beat", "--reason", "broken")
    exported = horae("job", "export", "beat").stdout
    horae("job", "delete", "beat")
    horae("job", "apply", "-f", "-", input=exported)
    job = shown_job(horae, "beat")
    assert (job["pause_reason"], job["source"] | {"file": None}) == ("broken", source | {"file": None})


def test_timed_pause_keeps_its_end(horae: Horae) -> None:
    end = "2034-01-01T00:00:00.000Z"
    horae("job", "create", "--name", "beat", "--schedule", "@every 5s", "--noop")
    horae("job", "pause", "beat", "--until", end)
    exported = horae("job", "export", "beat").stdout

    def apply(text: str) -> tuple[str, str | None, str]:
        horae("job", "apply", "-f", "-", "--dry-run", input=text)
        [item] = json.loads(horae("job", "apply", "-f", "-", input=text).stdout)["items"]
        job = shown_job(horae, "beat")
        return job["state"], job["paused_until"], item["result"]

    assert apply(exported) == ("paused", end, "unchanged")
    assert apply(exported.replace("2034", "2033")) == ("paused", end.replace("2034", "2033"), "updated")
    assert apply(exported.replace("paused_until", "#")) == ("paused", None, "updated")
    assert apply(exported.replace("2034", "2001")) == ("paused", None, "unchanged")
    assert apply(exported.replace("state: paused", "state: active")) == ("active", None, "updated")
    horae("job", "delete", "beat")
    assert apply(exported.replace("'2034", "2034").replace("Z'", "Z"))[:2] == ("paused", end)
    horae("job", "delete", "beat")
    assert apply(exported.replace("2034", "2001"))[:2] == ("active", None)
    for invalid in (exported.replace(end, "2h"), exported.replace("state: paused", "")):
        assert ":paused_until " in horae("job", "apply", "-f", "-", input=invalid, exit_code=1).stderr


@pytest.mark.parametrize(
    ("value", "all_nodes", "warns"),
    [("previous_success_due_at", True, True), ("previous_success_due_at", False, False), ("due_at", True, False)],
)
def test_positions_that_cannot_be_exported_are_named(horae: Horae, value: str, all_nodes: bool, warns: bool) -> None:
    target = {"type": "http", "url": f"http://a.example/?after=${{run:{value}}}"}
    job = {"name": "sync", "schedule": "@every 1h", "all_nodes": all_nodes, "target": target}
    horae("job", "apply", "-f", "-", input=json.dumps(job))
    assert ("default/sync" in horae("job", "export", "sync").stderr) == warns
