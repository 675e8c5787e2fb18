"""Storage of encrypted team secrets."""

from hashlib import sha256
from typing import Any

import pytest

from statemachine.access import secrets
from statemachine.model import limits
from statemachine.model.records import Secret
from statemachine.protocol.commands import DeleteSecret, PutSecret, ReencryptItem, ReencryptSecrets
from tests.support.statemachine.driver import NOW_MS, Driver


def put(driver: Driver, name: str = "key", *, expected: int = 0, now_ms: int = NOW_MS, **fields: Any) -> Any:
    secret = Secret(**({"team": "red", "sealed": b"sealed"} | fields), name=name)
    return driver.apply(PutSecret(now_ms=now_ms, secret=secret, expected_version=expected)).reply


def delete(driver: Driver, name: str = "key", *, team: str = "red", expected: int | None = None) -> Any:
    return driver.apply(DeleteSecret(now_ms=NOW_MS, team=team, name=name, expected_version=expected)).reply


def test_the_machine_sets_version_and_timestamps(driver: Driver) -> None:
    assert (put(driver, version=7, created_ms=3).code, put(driver, expected=1, sealed=b"new").version) == ("ok", 2)
    later_ms = NOW_MS + 5
    assert put(driver, expected=2, sealed=b"newer", now_ms=later_ms).version == 3
    with driver.read_view() as view:
        assert view.secret("red", "key") == Secret(
            team="red", name="key", sealed=b"newer", version=3, created_ms=NOW_MS, updated_ms=later_ms
        )


def test_put_is_a_compare_and_set(driver: Driver) -> None:
    put(driver)
    for expected in (0, 2):
        reply = put(driver, expected=expected, sealed=b"x")
        assert (reply.code, reply.version) == ("version_conflict", 1)
    assert put(driver, "another", expected=1).code == "version_conflict"
    with driver.read_view() as view:
        kept = view.secret("red", "key")
        assert kept is not None and kept.sealed == b"sealed"


def test_delete_checks_the_version_and_removes_the_secret(driver: Driver) -> None:
    put(driver)
    assert delete(driver, expected=9).code == "version_conflict"
    assert (delete(driver, expected=1).code, delete(driver).code) == ("ok", "unknown_secret")
    put(driver, version=2)
    assert delete(driver).code == "ok"
    with driver.read_view() as view:
        assert view.secret("red", "key") is None


def test_names_are_scoped_to_a_team(driver: Driver) -> None:
    put(driver)
    assert put(driver, team="blue", sealed=b"blue").version == 1
    assert delete(driver, team="green").code == "unknown_secret"
    delete(driver, team="blue")
    with driver.read_view() as view:
        assert view.secret("blue", "key") is None and view.secret("red", "key") is not None


def test_secrets_are_listed_by_team_and_name(driver: Driver) -> None:
    for team, name in (("red", "b"), ("red", "a"), ("redder", "a"), ("blue", "z")):
        put(driver, name, team=team)
    with driver.read_view() as view:

        def listed(*place: Any) -> list[tuple[str, str]]:
            return [(secret.team, secret.name) for secret in view.secrets(*place)]

        assert listed() == [("blue", "z"), ("red", "a"), ("red", "b"), ("redder", "a")]
        assert listed(None, ("red", "a")) == [("red", "b"), ("redder", "a")]
        assert listed("red") == [("red", "a"), ("red", "b")]
        assert listed("red", ("red", "a")) == [("red", "b")]
        assert listed("green") == listed("red", ("x" * 600, "y" * 600)) == []


def test_invalid_names_are_not_found(driver: Driver) -> None:
    with driver.read_view() as view:
        for team, name in (("", "key"), ("red", ""), ("x" * 600, "key"), ("red", "x" * 600)):
            assert view.secret(team, name) is None


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("team", ""),
        ("team", "a\0b"),
        ("team", "x" * (limits.TEAM_LENGTH_MAX + 1)),
        ("name", ""),
        ("name", "a\0b"),
        ("name", "x" * (limits.SECRET_NAME_LENGTH_MAX + 1)),
        ("sealed", b""),
        ("sealed", b"x" * (limits.SECRET_SEALED_BYTES_MAX + 1)),
    ],
)
def test_a_limit_error_names_the_field(driver: Driver, field: str, value: Any) -> None:
    reply = put(driver, **{field: value})
    assert (reply.code, reply.detail.split()[0]) == ("malformed", f"secret.{field}")


def test_the_longest_names_fit_a_key(driver: Driver) -> None:
    team, name = "\U0001f511" * limits.TEAM_LENGTH_MAX, "\U0001f511" * limits.SECRET_NAME_LENGTH_MAX
    assert put(driver, name, team=team).code == "ok"
    with driver.read_view() as view:
        assert view.secret(team, name) is not None
        assert list(view.secrets(team, (team, name))) == []


def test_secrets_per_team_are_limited(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secrets, "SECRETS_TEAM_MAX", 2)
    assert [put(driver, name).code for name in ("b", "a")] == ["ok", "ok"]
    rejected = put(driver, "c")
    assert rejected.code == "secrets_limit" and {"red", "2"} <= set(rejected.detail.split())
    assert put(driver, "a", expected=1).code == "ok"
    assert put(driver, "c", team="blue").code == put(driver, "c", team="white").code == "ok"
    delete(driver, "a")
    assert put(driver, "c").code == "ok"


def test_secrets_per_cluster_are_limited(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secrets, "SECRETS_MAX", 1)
    assert put(driver).code == "ok"
    rejected = put(driver, team="blue")
    assert rejected.code == "secrets_limit" and {"blue", "1"} <= set(rejected.detail.split())


def reencrypt(driver: Driver, name: str, old: bytes, key: str = "new") -> str:
    item = ReencryptItem(
        secret=Secret(team="red", name=name, sealed=b"renewed", key=key, version=9),
        expected_digest=sha256(old).digest(),
    )
    return str(driver.apply(ReencryptSecrets(now_ms=NOW_MS + 5, items=(item,))).reply.code)


def test_reencryption_replaces_only_the_expected_ciphertext(driver: Driver) -> None:
    for name in ("kept", "recreated", "deleted"):
        put(driver, name, key="old")
    for name in ("recreated", "deleted"):
        delete(driver, name)
    put(driver, "recreated", sealed=b"another value", key="old", version=2)
    assert {reencrypt(driver, name, b"sealed") for name in ("kept", "recreated", "deleted")} == {"ok"}
    assert reencrypt(driver, "kept", b"renewed", key="\0") == "malformed"
    with driver.read_view() as view:
        assert [(item.sealed, item.version, item.updated_ms) for item in view.secrets()] == [
            (b"renewed", 1, NOW_MS),
            (b"another value", 2, NOW_MS),
        ]
        assert view.secrets_by_key() == {"new": 1, "old": 1}


def test_a_restore_can_forget_secrets_with_their_keys(driver: Driver) -> None:
    put(driver, "lost", key="old")
    put(driver, "kept", key="new")
    with driver.read_view() as view:
        lost = view.secret("red", "lost")
    with driver.environment.begin(write=True) as transaction:
        driver.machine.forget_secrets(transaction, [lost])
    with driver.read_view() as view:
        assert ([one.name for one in view.secrets()], view.secrets_by_key()) == (["kept"], {"new": 1})
