"""Detection of link-local and metadata addresses."""

import pytest

from executor.http.egress import block_reason, literal_address

METADATA_SPELLINGS = [
    "169.254.169.254",
    "2852039166",
    "0xA9FEA9FE",
    "0xa9.0xfe.0xa9.0xfe",
    "0251.0376.0251.0376",
    "169.254.43518",
    "::ffff:169.254.169.254",
    "::ffff:a9fe:a9fe",
    "::169.254.169.254",
    "64:ff9b::169.254.169.254",
    "64:ff9b:1::a9fe:a9fe",
    "::ffff:0:a9fe:a9fe",
    "2002:a9fe:a9fe::1",
    "2001:0:102:304::5601:5601",
]


@pytest.mark.parametrize("spelling", METADATA_SPELLINGS)
def test_metadata_address_is_blocked_in_every_spelling(spelling: str) -> None:
    """Regression test for the attack in xxl-job#3375."""
    address = literal_address(spelling)
    assert address is not None
    assert "link-local" in (block_reason(address) or "")


@pytest.mark.parametrize(
    "address",
    [
        "169.254.0.1",
        "169.254.255.255",
        "169.254.170.2",
        "fe80::1",
        "fe80::1%eth0",
        "febf::ffff",
        "fd00:ec2::254",
        "fd00:ec2::23",
        "fd00:c1::a9fe:a9fe",
        "fd00:100::100:200",
        "fd00:a9fe:a9fe::1",
        "fd00:42::42",
        "100.100.100.200",
        "::ffff:100.100.100.200",
    ],
)
def test_link_local_and_metadata_addresses_are_blocked(address: str) -> None:
    assert block_reason(address) is not None


@pytest.mark.parametrize(
    "address",
    [
        "127.0.0.1",
        "10.1.2.3",
        "192.168.0.1",
        "169.253.255.255",
        "169.255.0.0",
        "::1",
        "fd00:ec2::253",
        "fec0::1",
        "8.8.8.8",
    ],
)
def test_private_and_public_addresses_are_allowed(address: str) -> None:
    assert block_reason(address) is None


@pytest.mark.parametrize("host", ["example.com", "metadata.google.internal", "a9fea9fe", "", "1.2.3.4.5"])
def test_a_name_is_not_a_literal(host: str) -> None:
    assert literal_address(host) is None
