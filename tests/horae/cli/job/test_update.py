"""Tests for `horae job update`."""

import json
import shlex
from typing import Any

import pytest

from horae.cli.job.manifest import manifest_of
from horae_sdk import AsyncClient
from tests.support.horae.cli import Horae, shown_job
from tests.support.httpapi.threaded import Server

SECRET, OTHER_SECRET = "first-signing-secret", "second-signing-secret"
PLAIN = {"type": "http", "url": "https://a.example/", "no_retry_codes": "410"}
TARGET = PLAIN | {"headers": {"X-Env": "prod", "X-B": "b"}, "verify_tls": False}
JOB = {
    "name": "a",
    "team": "default",
    "schedule": "@every 5s",
    "target": TARGET,
    "args": {"x": 1},
    "timeout_s": 5,
    "labels": {"env": "prod", "app.example/tier": "gold"},
    "all_nodes": True,
}


def apply(horae: Horae, **fields: Any) -> None:
    horae("job", "apply", "-f", "-", input=json.dumps(JOB | fields))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "changed"),
    [
        ("--timeout 5m --keep-days 12h --max-retries 0", {"timeout_s": 300, "keep_days": 0.5, "max_retries": 0}),
        ("--unset timeout --no-all-nodes --name b", {"timeout_s": None, "all_nodes": None, "name": "b"}),
        ("--label a=b --unset label.app.example/tier", {"labels": {"env": "prod", "a": "b"}}),
        ("--unset labels --label a=b", {"labels": {"a": "b"}}),
        ("""--args '{"y": null}'""", {"args": {"y": None}}),
        ("--header 'x-env: test' --unset header.x-b", {"target": TARGET | {"headers": {"x-env": "test"}}}),
        ("--verify-tls --unset target.headers", {"target": PLAIN}),
        ("--url https://b.example/", {"target": TARGET | {"url": "https://b.example/"}}),
        ("--command 'ls /' --env A=b", {"target": {"type": "command", "argv": ["ls", "/"], "env": {"A": "b"}}}),
        (
            "--run-at 2040-01-01T00:00:00Z --unset misfire-policy",
            {"schedule": None, "run_at": "2040-01-01T00:00:00.000Z"},
        ),
        (
            "--description Reports --no-retry-codes none",
            {"description": "Reports", "target": TARGET | {"no_retry_codes": "none"}},
        ),
        ("--runbook-url https://w.example/", {"runbook_url": "https://w.example/"}),
        ("--notify-url https://n.example/", {"notify": {"url": "https://n.example/"}}),
    ],
)
def test_only_the_given_fields_change(horae: Horae, flags: str, changed: dict[str, Any]) -> None:
    apply(horae)
    result = json.loads(horae("job", "update", "a", *shlex.split(flags)).stdout)
    expected = {name: value for name, value in (JOB | changed).items() if value is not None}
    assert (result["result"], manifest_of(shown_job(horae, result["job_id"]))) == ("updated", expected)


@pytest.mark.slow
def test_command_flag_keeps_a_container_target(horae: Horae) -> None:
    apply(horae, target={"type": "container", "image": "a:1"})
    horae("job", "update", "a", "--command", "ls")
    assert manifest_of(shown_job(horae, "a"))["target"] == {"type": "container", "image": "a:1", "command": ["ls"]}


@pytest.mark.slow
def test_dry_run_and_repeated_values_change_nothing(horae: Horae) -> None:
    apply(horae)
    text = horae("job", "update", "a", "--timeout", "1m", "--dry-run", "-o", "table").stdout
    assert text == "would be updated default/a\n  ~ timeout_s: 5.0 → 60.0\n"
    assert json.loads(horae("job", "update", "a", "--timeout", "5").stdout)["result"] == "unchanged"
    assert shown_job(horae, "a")["version"] == 1


def test_misuse_is_reported(horae: Horae) -> None:
    apply(horae)
    for flags, exit_code, mentioned in [
        ("", 2, "horae job edit"),
        ("--unset timeuot", 2, "Did you mean timeout?"),
        ("--unset timeout.x", 2, "no such"),
        ("--label env-", 2, "--unset label.env"),
        ("--env A=b", 2, "not to http targets"),
        ("--max-retries 101", 1, "max_retries"),
        ("--unset url", 1, "target.url"),
        ("--timeout 9 --version 7", 1, "version 1"),
    ]:
        assert mentioned in horae("job", "update", "a", *flags.split(), exit_code=exit_code).stderr


@pytest.mark.slow
def test_secrets_are_kept_and_replaced_independently(horae: Horae, server: Server) -> None:
    notify = {"url": "https://n.example/", "signing_secret": SECRET}
    apply(horae, target=TARGET | {"signing_secret": SECRET}, notify=notify)
    horae("job", "update", "a", "--timeout", "9")
    result = horae("job", "update", "a", "--notify-secret-file", "-", input=OTHER_SECRET)
    assert json.loads(result.stdout)["result"] == "updated" and OTHER_SECRET not in result.output
    [job] = server.backend.jobs()
    assert (job.timeout_s, job.target.signing_secret, job.notify.signing_secret) == (9, SECRET, OTHER_SECRET)
    horae("job", "update", "a", "--image", "a:1", "--env", "A=b")
    horae(
        "job",
        "apply",
        "-f",
        "-",
        input=json.dumps(
            manifest_of(shown_job(horae, "a")) | {"target": {"type": "command", "argv": ["ls"], "env": {"A": "b"}}}
        ),
    )
    [job] = server.backend.jobs()
    assert (job.target.env, job.notify.signing_secret) == ({"A": "b"}, OTHER_SECRET)


@pytest.mark.slow
def test_concurrent_change_is_kept(horae: Horae, monkeypatch: pytest.MonkeyPatch) -> None:
    apply(horae)
    make_changes = AsyncClient.make_changes

    async def update_after_another_client(client: AsyncClient, changes: Any) -> Any:
        await client.patch_job(changes[0]["job_id"], {"priority": 9})
        return await make_changes(client, changes)

    monkeypatch.setattr(AsyncClient, "make_changes", update_after_another_client)
    horae("job", "update", "a", "--timeout", "9")
    assert manifest_of(shown_job(horae, "a")) == JOB | {"priority": 9, "timeout_s": 9}


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(3, 0), (2, 2)])
def test_at_most_once_drops_the_default_retries_and_warns_of_others(horae: Horae, before: int, after: int) -> None:
    apply(horae, max_retries=before)
    warning = horae("job", "update", "a", "--delivery", "at_most_once").stderr
    assert json.loads(horae("job", "show", "a").stdout)["max_retries"] == after
    assert ("--max-retries 0" in warning) == bool(after)


def test_a_change_at_the_end_of_a_long_value_is_shown(horae: Horae) -> None:
    apply(horae, args="x" * 200 + "before")
    shown = horae("job", "update", "a", "--args", json.dumps("x" * 200 + "after"), "-o", "table").stdout
    assert 'xbefore" → …' in shown and 'xafter"' in shown
