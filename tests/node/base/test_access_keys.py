"""What is made and checked with the cluster's secret."""

from __future__ import annotations

import pytest

from node.base.access_keys import (
    CLUSTER_TOKEN_S_MAX,
    cluster_token,
    completion_token,
    is_cluster_token,
    new_token,
    parse_token,
    verify_completion_token,
)

SECRET, OTHER = b"s" * 32, b"t" * 32
NOW_S = 1_700_000_000


def test_whoever_holds_the_clusters_secret_is_let_in_for_a_while() -> None:
    text = cluster_token(SECRET, NOW_S + 300)
    assert is_cluster_token(SECRET, text, NOW_S)
    assert not is_cluster_token(SECRET, text, NOW_S + 300)
    assert not is_cluster_token(OTHER, text, NOW_S)


def test_nobody_makes_one_that_lasts() -> None:
    assert not is_cluster_token(SECRET, cluster_token(SECRET, NOW_S + CLUSTER_TOKEN_S_MAX + 1), NOW_S)


@pytest.mark.parametrize("text", ["", "hor_cluster_", "hor_cluster_9_", "hor_cluster_x_y", "hor_x_y", "a" * 999])
def test_what_looks_like_one_is_none(text: str) -> None:
    assert not is_cluster_token(SECRET, text, NOW_S)


def test_an_expiry_that_was_changed_does_not_count() -> None:
    mac = cluster_token(SECRET, NOW_S - 1).rpartition("_")[2]
    assert not is_cluster_token(SECRET, f"hor_cluster_{NOW_S + 300}_{mac}", NOW_S)


def test_without_a_secret_nobody_is_let_in() -> None:
    assert not is_cluster_token(b"", cluster_token(b"", NOW_S + 1), NOW_S)
    assert verify_completion_token(b"", "r", completion_token(b"", "r", 1)) is None


def test_a_target_reports_of_its_own_attempt_only() -> None:
    text = completion_token(SECRET, "r", 1)
    assert verify_completion_token(SECRET, "r", text) == 1
    assert verify_completion_token(SECRET, "r", text.replace("hrc_1_", "hrc_2_")) is None
    assert verify_completion_token(SECRET, "s", text) is None
    assert verify_completion_token(OTHER, "r", text) is None
    assert not is_cluster_token(SECRET, f"hor_cluster_{NOW_S + 9}_{text.rpartition('_')[2]}", NOW_S)


@pytest.mark.parametrize("text", ["", "hrc", "hrc_1", "hrc_x_y", "hrc_1_ä", "hrc_\u0661_x", "hor_1_x"])
def test_what_looks_like_an_attempts_token_is_none(text: str) -> None:
    assert verify_completion_token(SECRET, "r", text) is None


def test_a_token_says_its_id() -> None:
    text = new_token("01JD", bytes(range(32)))
    shown = parse_token(text)
    assert shown is not None
    assert shown.token_id == "01JD"
    assert len(shown.secret) == 43
