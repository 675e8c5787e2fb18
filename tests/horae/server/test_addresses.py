"""Listen addresses, advertised addresses and the public URL."""

from pathlib import Path
from typing import Any

import pytest

from horae.server.settings import ServeSettings
from node.base.config import ConfigError

WILDCARDS = {"http": "0.0.0.0:8101", "raft": "[::]:7101", "insecure": True}


def settings(own: str = "127.0.0.1:7101", **changes: Any) -> ServeSettings:
    base = {"node_id": "n1", "http": "127.0.0.1:8101", "raft": "127.0.0.1:7101", "peers": {"n1": own}}
    checked = ServeSettings(data_dir=Path("/d"), cluster_secret_file=Path("/s"), **base | changes)
    checked.validate()
    return checked


@pytest.mark.parametrize(
    ("changes", "http", "raft"),
    [
        ({}, "127.0.0.1:8101", "127.0.0.1:7101"),
        (WILDCARDS | {"own": "n1.example:17101"}, "n1.example:8101", "n1.example:17101"),
        (WILDCARDS | {"own": "[fd00::1]:7101"}, "[fd00::1]:8101", "[fd00::1]:7101"),
        ({"own": "nat:1", "advertise_raft": "nat:1", "advertise_http": "nat:2", "insecure": True}, "nat:2", "nat:1"),
    ],
)
def test_advertised_addresses(changes: dict[str, Any], http: str, raft: str) -> None:
    config = settings(**changes).node_config()
    assert (config.http, config.raft, config.api_url) == (http, raft, f"http://{http}")


@pytest.mark.parametrize(
    ("changes", "setting"),
    [
        (WILDCARDS | {"own": "0.0.0.0:7101"}, "peers n1"),
        (WILDCARDS | {"node_id": "n2"}, "peers"),
        ({"advertise_http": "0:8101"}, "advertise-http"),
        ({"advertise_http": "http://n1:8101"}, "advertise-http"),
        ({"advertise_http": "n1:8101"}, "advertise-http n1:8101"),
        ({"advertise_raft": "[0::0]:7101"}, "advertise-raft"),
        ({"advertise_raft": "n1:7101"}, "advertise-raft"),
        ({"own": "n1:7101"}, "raft"),
        ({"public_url": "example.com"}, "public-url"),
        ({"public_url": "https://user:hunter2@example.com"}, "public-url"),
        ({"public_url": 'https://example.com/a"b'}, "public-url"),
        ({"public_url": "https://example.com/a/../b"}, "public-url"),
        ({"public_url": "https://example.com/ui"}, "public-url"),
        ({"public_url": "http://example.com"}, "public-url"),
        ({"public_url": "https://example.com", "auth": "none"}, "auth none"),
        ({"trusted_proxies": "nginx"}, "trusted-proxies"),
    ],
)
def test_invalid_or_unsafe_address_is_rejected(changes: dict[str, Any], setting: str) -> None:
    with pytest.raises(ConfigError, match=f"^{setting}") as error:
        settings(**changes)
    assert "hunter2" not in str(error.value)


def test_public_url_ends_the_privileges_of_loopback() -> None:
    local, public = settings(), settings(public_url="https://example.com/horae/")
    assert (local.requires_tokens, local.egress_rules().allow_loopback) == (False, True)
    assert (public.requires_tokens, public.egress_rules().allow_loopback) == (True, False)
    assert public.node_config().api_url == "https://example.com/horae"
    assert local.reverse_proxy().client_of("127.0.0.1", ["203.0.113.7"]) == "127.0.0.1"
    assert public.reverse_proxy().client_of("127.0.0.1", ["203.0.113.7"]) == "203.0.113.7"
