"""Storage of API tokens."""

from typing import Any

import msgspec
import pytest

from statemachine.access import tokens
from statemachine.model import limits
from statemachine.model.records import Token
from statemachine.protocol.commands import CreateToken, RevokeToken
from tests.support.statemachine.driver import NOW_MS, Driver, open_session

DIGEST = b"d" * limits.TOKEN_DIGEST_BYTES


def create(driver: Driver, token_id: str = "T1", **fields: Any) -> Any:
    usual = {"name": f"token {token_id}", "role": "viewer", "digest": DIGEST}
    return driver.apply(CreateToken(now_ms=NOW_MS, token=Token(token_id=token_id, **(usual | fields)))).reply


def revoke(driver: Driver, token_id: str = "T1", team: str | None = None) -> str:
    return str(driver.apply(RevokeToken(now_ms=NOW_MS, token_id=token_id, team=team)).reply.code)


def test_the_machine_sets_the_creation_time(driver: Driver) -> None:
    assert create(driver, role="editor", team="red", expires_ms=NOW_MS + 5, created_ms=3).code == "ok"
    with driver.read_view() as view:
        assert view.token("T1") == Token(
            token_id="T1",
            name="token T1",
            role="editor",
            team="red",
            digest=DIGEST,
            created_ms=NOW_MS,
            expires_ms=NOW_MS + 5,
        )


def test_revoking_a_token_frees_its_name(driver: Driver) -> None:
    create(driver, name="ci")
    assert create(driver, "T2", name="ci").code == "token_name_taken"
    assert revoke(driver) == "ok"
    assert revoke(driver) == "unknown_token"
    with driver.read_view() as view:
        assert view.token("T1") is None
    assert create(driver, "T2", name="ci").code == "ok"


def test_token_ids_are_unique(driver: Driver) -> None:
    create(driver)
    assert create(driver, name="another").code == "token_name_taken"


def test_a_team_can_revoke_only_its_own_tokens(driver: Driver) -> None:
    create(driver, team="red")
    create(driver, "T2")
    assert revoke(driver, team="blue") == revoke(driver, "T2", team="red") == "unknown_token"
    assert revoke(driver, team="red") == "ok"


def test_tokens_are_listed_in_order_of_id(driver: Driver) -> None:
    for token_id in ("T2", "T1", "T3"):
        create(driver, token_id)
    with driver.read_view() as view:
        assert [token.token_id for token in view.tokens()] == ["T1", "T2", "T3"]
        assert [token.token_id for token in view.tokens("T1")] == ["T2", "T3"]


def test_an_invalid_id_is_not_found(driver: Driver) -> None:
    with driver.read_view() as view:
        assert view.token("") is None
        assert view.token("x" * 600) is None


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("token_id", ""),
        ("token_id", "a\0b"),
        ("token_id", "x" * (limits.TOKEN_ID_LENGTH_MAX + 1)),
        ("name", ""),
        ("name", "x" * (limits.NAME_LENGTH_MAX + 1)),
        ("team", ""),
        ("team", "x" * (limits.TEAM_LENGTH_MAX + 1)),
        ("digest", b"short"),
        ("expires_ms", -1),
        ("expires_ms", limits.TIME_MS_MAX + 1),
    ],
)
def test_a_limit_error_names_the_field(driver: Driver, field: str, value: Any) -> None:
    reply = create(driver, **{field: value})
    assert (reply.code, reply.detail.split()[0]) == ("malformed", f"token.{field}")


def test_the_number_of_tokens_is_limited(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "TOKENS_MAX", 1)
    assert [create(driver, token_id).code for token_id in ("T1", "T2")] == ["ok", "tokens_limit"]
    assert revoke(driver) == "ok"
    assert create(driver, "T2").code == "ok"


def test_teams_leave_tokens_for_each_other_and_for_admins(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "TOKENS_MAX", 16)
    created = [sum(create(driver, f"{team}{n}", team=team).code == "ok" for n in range(16)) for team in "abcde"]
    assert created == [7, 4, 2, 1, 0]
    assert create(driver, "root").code == "ok"


def test_names_are_unique_within_a_team(driver: Driver) -> None:
    teams = (None, "red", "blue")
    assert [create(driver, f"A{team}", name="ci", team=team).code for team in teams] == ["ok"] * 3
    revoke(driver, "Ared")
    codes = [create(driver, f"B{team}", name="ci", team=team).code for team in teams]
    assert codes == ["token_name_taken", "ok", "token_name_taken"]


def test_first_token_is_created_only_when_tokens_are_turned_on(driver: Driver) -> None:
    def start_node(incarnation: int) -> Token | None:
        first = Token(token_id="T1", name="admin", role="admin", digest=DIGEST)
        command = open_session("n1", incarnation, slots=1, ahead=1)
        driver.apply(msgspec.structs.replace(command, requires_tokens=True, first_token=first))
        with driver.read_view() as view:
            return view.token("T1")

    assert start_node(1) is not None
    revoke(driver)
    assert start_node(2) is None


def sign_in(driver: Driver, number: int, person: str, expires_ms: int = NOW_MS + 1) -> str:
    fields = {"name": person, "person": person, "roles": {"red": "editor"}, "expires_ms": expires_ms}
    return str(create(driver, f"sso-{number:02}", **fields).code)


def test_a_sign_in_removes_expired_logins_and_the_persons_oldest(driver: Driver) -> None:
    create(driver, "T1", name="alice", expires_ms=NOW_MS)
    sign_in(driver, 0, "bob")
    sign_in(driver, 1, "carol", expires_ms=NOW_MS)
    numbers = range(2, limits.PERSON_LOGINS_MAX + 4)
    assert {sign_in(driver, number, "alice") for number in numbers} == {"ok"}
    with driver.read_view() as view:
        assert [token.token_id for token in view.tokens()] == ["T1", *(f"sso-{n:02}" for n in (0, *numbers[2:]))]


def test_logins_leave_room_for_api_tokens(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "TOKENS_MAX", 16)
    assert [sign_in(driver, number, f"p{number}") for number in range(8)] == [*["ok"] * 7, "tokens_limit"]
    assert (revoke(driver, "sso-00"), sign_in(driver, 8, "p8")) == ("ok", "ok")
    assert [create(driver, f"T{n}", team=team).code for n, team in enumerate((None, None, None, "red"))] == ["ok"] * 4


def test_a_login_needs_a_person_and_roles(driver: Driver) -> None:
    assert create(driver, person="alice").code == create(driver, roles={"red": "admin"}).code == "malformed"
