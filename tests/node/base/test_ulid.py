"""ULID encoding and ordering."""

from hypothesis import given
from hypothesis import strategies as st

from node.base.ulid import ALPHABET, ULID_LENGTH, UlidSource, encode_ulid
from statemachine.store.keys import parse_run_id


def test_encoding_matches_the_specification() -> None:
    assert encode_ulid(1_469_918_176_385, 0) == "01ARYZ6S410000000000000000"
    assert encode_ulid(2**48 - 1, 2**80 - 1) == "7ZZZZZZZZZZZZZZZZZZZZZZZZZ"


@given(st.lists(st.integers(0, 3), min_size=2, max_size=30), st.binary(min_size=10, max_size=10))
def test_ulids_increase_when_the_clock_stops_or_steps_back(times: list[int], same: bytes) -> None:
    clock = iter(times)
    source = UlidSource(wall_ms=lambda: next(clock), random_bytes=lambda count: same)
    created = [source() for _ in times]
    assert created == sorted(set(created))
    assert all(len(item) == ULID_LENGTH and set(item) <= set(ALPHABET) for item in created)


def test_random_part_overflows_into_the_next_millisecond() -> None:
    source = UlidSource(wall_ms=lambda: 5, random_bytes=lambda count: b"\xff" * count)
    assert [source(), source()] == [encode_ulid(5, 2**80 - 1), encode_ulid(6, 0)]


def test_ulid_is_a_valid_job_id_in_a_run_id() -> None:
    assert parse_run_id(f"{5:012x}-{encode_ulid(5, 7)}") is not None
