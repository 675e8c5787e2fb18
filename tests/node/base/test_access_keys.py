"""API, bootstrap and completion tokens."""

import pytest

from node.base.access_keys import (
    CLUSTER_TOKEN_S_MAX,
    cluster_token,
    completion_key,
    completion_token,
    is_cluster_token,
    new_token,
    parse_token,
    verify_completion_token,
)

SECRET, OTHER = b"s" * 32, b"t" * 32
NOW_S = 1_700_000_000


def test_bootstrap_token_is_valid_until_it_expires() -> None:
    text = cluster_token(SECRET, NOW_S + 300)
    assert is_cluster_token(SECRET, text, NOW_S)
    assert not is_cluster_token(SECRET, text, NOW_S + 300)
    assert not is_cluster_token(OTHER, text, NOW_S)


def test_bootstrap_token_lifetime_is_capped() -> None:
    assert not is_cluster_token(SECRET, cluster_token(SECRET, NOW_S + CLUSTER_TOKEN_S_MAX + 1), NOW_S)


@pytest.mark.parametrize("text", ["", "hor_cluster_", "hor_cluster_9_", "hor_cluster_x_y", "hor_x_y", "a" * 999])
def test_malformed_bootstrap_token_is_rejected(text: str) -> None:
    assert not is_cluster_token(SECRET, text, NOW_S)


def test_bootstrap_token_with_modified_expiry_is_rejected() -> None:
    mac = cluster_token(SECRET, NOW_S - 1).rpartition("_")[2]
    assert not is_cluster_token(SECRET, f"hor_cluster_{NOW_S + 300}_{mac}", NOW_S)


def test_tokens_are_rejected_without_a_cluster_secret() -> None:
    assert not is_cluster_token(b"", cluster_token(b"", NOW_S + 1), NOW_S)
    assert verify_completion_token([], "r", completion_token(b"", "r", 1)) is None


def test_completion_token_is_bound_to_one_attempt() -> None:
    text = completion_token(SECRET, "r", 1)
    assert verify_completion_token([completion_key(SECRET)], "r", text) == 1
    assert verify_completion_token([completion_key(SECRET)], "r", text.replace("hrc_1_", "hrc_2_")) is None
    assert verify_completion_token([completion_key(SECRET)], "s", text) is None
    assert verify_completion_token([completion_key(OTHER)], "r", text) is None
    assert not is_cluster_token(SECRET, f"hor_cluster_{NOW_S + 9}_{text.rpartition('_')[2]}", NOW_S)


@pytest.mark.parametrize("text", ["", "hrc", "hrc_1", "hrc_x_y", "hrc_1_ä", "hrc_\u0661_x", "hor_1_x"])
def test_malformed_completion_token_is_rejected(text: str) -> None:
    assert verify_completion_token([completion_key(SECRET)], "r", text) is None


def test_api_token_contains_its_id() -> None:
    text = new_token("01JD", bytes(range(32)), "0123456789abcdef")
    parsed = parse_token(text)
    assert parsed is not None
    assert parsed.token_id == "01JD"
    assert parsed.cluster_id == "0123456789abcdef"
    assert parse_token(text.removesuffix("_0123456789abcdef")).cluster_id is None
