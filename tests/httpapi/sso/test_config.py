"""The file of --sso-config, and the roles and names that claims get."""

import re
from pathlib import Path
from typing import Any

import pytest

from httpapi.sso.config import ProviderConfig, Rule, read_providers
from httpapi.sso.sign_on import caller_of
from node.base.config import ConfigError
from tests.support.httpapi.backend import Backend
from tests.support.paths import ROOT
from tests.support.saved_text import Save, each_saved_form

EXAMPLE = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/how-to/sso.md").read_text(), re.DOTALL)


@pytest.mark.parametrize(
    ("old", "new", "field"),
    [
        ("https://login", "http://login", "providers[0].issuer"),
        ('team = "*", ', "", "providers[0].rules[0].team"),
        ('team = "*"', 'team = "a b"', "providers[0].rules[0].team"),
        ('"admin"', '"worker"', "providers[0].rules[0].role"),
        ('groups = "platform"', "", "providers[0].rules[0].match"),
        ('"platform"', '"*form"', "providers[0].rules[0].match"),
        ('"client-secret"', '"missing"', "providers[0].client_secret_file"),
        ("client_secret_file", "ca_file", "providers[0].ca_file"),
        ("client_secret_file", "client_secret", "providers[0]"),
        ("audience", "client_id", "providers[1].client_id"),
        ("audience", "# audience", "providers[1].client_id"),
        ("[[providers]]", "[[", "invalid TOML"),
    ],
)
def test_error_names_the_field(tmp_path: Path, old: str, new: str, field: str) -> None:
    (tmp_path / "client-secret").write_text("secret")
    (path := tmp_path / "sso.toml").write_text("".join(EXAMPLE))
    assert len(read_providers(path)) == 2
    path.write_text(path.read_text().replace(old, new, 1))
    with pytest.raises(ConfigError, match=re.escape(f"{field}:")):
        read_providers(path)


@pytest.mark.parametrize(
    ("match", "claims", "expected"),
    [
        ({"groups": "ops"}, {"groups": ["dev", "ops"]}, True),
        ({"groups": "ops"}, {"groups": "devops"}, False),
        ({"groups": "*"}, {}, False),
        ({"sub": "repo:a/b:*"}, {"sub": "repo:a/b:ref:main"}, True),
        ({"sub": "repo:a/b:*"}, {"sub": "repo:a/bc:ref:main"}, False),
        ({"sub": "a", "ref": "main"}, {"sub": "a", "ref": "fork"}, False),
        ({"realm_access.roles": "ops"}, {"realm_access": {"roles": ["ops"]}}, True),
        ({"https://a.test/roles": "ops"}, {"https://a.test/roles": ["ops"]}, True),
        ({"email": "a@b"}, {"email": "a@b", "email_verified": True}, True),
        ({"email": "a@b"}, {"email": "a@b"}, False),
    ],
)
def test_rule_matching(match: dict[str, str], claims: dict[str, Any], expected: bool) -> None:
    assert Rule(match=match, team="t", role="viewer").matches(claims) is expected


def test_highest_role_wins_and_only_a_trusted_address_is_a_name() -> None:
    granted = (("a", "viewer"), ("a", "admin"), ("a", "editor"), ("b", "operator"), ("*", "operator"))
    rules = [Rule(match={"sub": "*"}, team=team, role=role) for team, role in granted]
    people, ci = ProviderConfig(issuer="p", client_id="c", rules=rules), ProviderConfig(issuer="ci", rules=rules)
    claims = {"sub": "1\n", "email": "a@b", "exp": 1}
    callers = [caller_of(people, claims), caller_of(people, claims | {"email_verified": False}), caller_of(ci, claims)]
    assert callers[0].roles == {"*": "operator", "a": "admin"}
    assert [caller.name for caller in callers] == ["sso:a@b", "sso:1?", "sso:1?"]
    assert callers[0].caller_id == callers[1].caller_id != callers[2].caller_id


async def test_token_name_cannot_pass_for_a_person(backend: Backend) -> None:
    for name in ("sso:alice@example.com", "SSO:alice", "ss\N{CYRILLIC SMALL LETTER O}:alice", "jwt:ci"):
        caller = await backend.service.tokens.authenticate(await backend.create_token(name=name))
        assert caller.name == f"token:{name}"


@each_saved_form
def test_saved_form_does_not_change_the_providers(tmp_path: Path, save: Save) -> None:
    (tmp_path / "client-secret").write_bytes(save("secret\n"))
    (tmp_path / "plain.toml").write_text("".join(EXAMPLE))
    (tmp_path / "saved.toml").write_bytes(save("".join(EXAMPLE)))
    assert read_providers(tmp_path / "saved.toml") == read_providers(tmp_path / "plain.toml")
