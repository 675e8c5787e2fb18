"""A name that is used again continues above its last version."""

import pytest

from statemachine.model.groups import GroupSpec
from statemachine.model.records import Calendar, Secret, Team
from statemachine.protocol import commands as c
from statemachine.store import deleted_versions
from tests.support.statemachine.driver import NOW_MS, Driver


def put(driver, kind, expected, name="a", version=1):
    common = {"now_ms": NOW_MS, "expected_version": expected}
    command = {
        "team": c.PutTeam(team=Team(team=name), **common),
        "calendar": c.PutCalendar(calendar=Calendar(name=name, spans=()), **common),
        "group": c.PutGroup(team="red", name=name, spec=GroupSpec(), **common),
        "secret": c.PutSecret(secret=Secret(team="red", name=name, sealed=b"x", version=version), **common),
    }[kind]
    reply = driver.apply(command).reply
    return reply.version if reply.code == "ok" else reply.code


def delete(driver, kind, name="a"):
    command = {
        "team": c.DeleteTeam(now_ms=NOW_MS, team=name),
        "calendar": c.DeleteCalendar(now_ms=NOW_MS, name=name),
        "group": c.DeleteGroup(now_ms=NOW_MS, team="red", name=name),
        "secret": c.DeleteSecret(now_ms=NOW_MS, team="red", name=name),
    }[kind]
    assert driver.apply(command).reply.code == "ok"


@pytest.mark.parametrize("kind", ["team", "calendar", "group", "secret"])
def test_a_stale_write_does_not_match_a_new_object_of_the_name(driver, kind):
    assert put(driver, kind, 0) == 1
    delete(driver, kind)
    assert put(driver, kind, 0, version=2) == 2
    assert put(driver, kind, 1, version=2) == "version_conflict"
    assert put(driver, kind, 2, version=3) == 3
    assert put(driver, kind, 0, "b") == 1


def test_a_secret_that_was_encrypted_for_a_used_version_is_rejected(driver):
    put(driver, "secret", 0)
    delete(driver, "secret")
    assert put(driver, "secret", 0, version=1) == "version_conflict"
    with driver.read_view() as view:
        assert view.deleted_version("secret", "red", "a") == 1


def test_names_that_share_a_row_keep_the_highest_version(driver, monkeypatch):
    monkeypatch.setattr(deleted_versions, "_key", lambda *_: b"one")
    assert [put(driver, "team", 0), put(driver, "team", 1), put(driver, "team", 0, "b")] == [1, 2, 1]
    delete(driver, "team")
    delete(driver, "team", "b")
    assert put(driver, "team", 0) == 3


def test_cluster_version_7_starts_again(tmp_path):
    driver = Driver(tmp_path, version=7)
    put(driver, "team", 0)
    delete(driver, "team")
    assert put(driver, "team", 0) == 1
