"""Validation of gRPC targets, and the secrets in them."""

import json
from typing import Any

import pytest

from executor.base.secret_refs import expand
from executor.registry import check_target

TARGET = {"type": "grpc", "address": "reports.example.com:443", "rpc": "reports.v1.Reports/Generate"}


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"address": "[::1]:50051", "plaintext": True},
        {"request": '{"key": "${secret:a}"}', "metadata": {"Authorization": "${secret:a}", "x-bin": "${secret:a}"}},
        {"descriptor_set": "CgMK\nAWE=\n"},
    ],
)
def test_valid_target(fields: dict[str, Any]) -> None:
    assert check_target(TARGET | fields) == []


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(
            ("address", address)
            for address in (
                *("unix:/var/run/docker.sock", "unix-abstract:a", "dns:///a:1", "xds:///a", "ipv4:10.0.0.1:1"),
                *("vsock:2:80", "a", "a:99999", "a:1/b", "u@a:1", "a:1,b:1", "${secret:a}:1", "a:1\n"),
                *("169.254.169.254:80", "[::ffff:169.254.169.254]:80", "2852039166:80"),
            )
        ),
        ("rpc", "Generate"),
        ("rpc", "a.B/C/../D"),
        ("request", "{kind: daily}"),
        ("request", '{"days": ${secret:a}}'),
        ("descriptor_set", "reports.proto"),
        ("descriptor_set", "/etc/reports"),
        ("descriptor_set", ""),
        *(("metadata", {key: "1"}) for key in ("Horae-Fence-Token", "idempotency-key", "grpc-timeout", ":path", "te")),
        ("metadata", {"a": "line\nbreak"}),
        ("metadata", {"a-bin": "not base64!"}),
    ],
)
def test_error_names_the_field(field: str, value: Any) -> None:
    [(path, _)] = check_target(TARGET | {field: value})
    assert path.split(".")[:2] == ["target", field]


def test_tls_settings_are_not_ignored_with_plaintext() -> None:
    target = TARGET | {"plaintext": True, "tls": {"ca_cert": "${secret:ca}"}}
    assert [path for path, _ in check_target(target)] == ["target.tls"]


def test_secret_cannot_change_the_structure_of_the_request() -> None:
    value = '", "admin": "\\\n'
    expanded = expand(TARGET | {"request": '{"key": "${secret:a}"}'}, lambda name: value)
    assert json.loads(expanded["request"]) == {"key": value}
