"""A LogStore for S3 and compatible servers. Requires the `s3` extra.

Credentials come from the standard AWS sources: environment variables, web identity, and container or instance metadata.
They never appear in logs or error messages.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from node.base.config import LOG_STORE, ConfigError, check_s3_store
from node.runlogs.remote import StoreError

if TYPE_CHECKING:
    from obstore.store import S3Store

CONNECT_S, REQUEST_S = 3, 20
"""Timeouts in seconds. A log is about 1 MiB at most, so a slower request indicates a failure."""
RETRIES_MAX = 2
"""Retries within the S3 client. The upload queue retries again after these fail."""
REGION_DEFAULT = "us-east-1"
"""Signing region for non-AWS servers if the environment sets none."""
ERROR_LENGTH_MAX = 1_000
"""Long enough for the cause, which follows the request's URL."""


def open_store(address: str, endpoint: str | None) -> S3LogStore:
    """Open the run log store; see `open_bucket`."""
    return S3LogStore(open_bucket(address, endpoint, setting="log-store", request_s=REQUEST_S))


def open_bucket(address: str, endpoint: str | None, *, setting: str, request_s: float) -> S3Store:
    """Create a client for 's3://bucket/prefix' without connecting. `endpoint` defaults to AWS. Raises ConfigError."""
    check_s3_store(address, endpoint, setting)
    found = LOG_STORE.match(address)
    assert found is not None, "check_s3_store validated the address"
    try:
        from obstore.store import S3Store
    except ImportError:
        raise ConfigError(f"{setting}: requires the 's3' extra; run pip install '.[s3]' in the Horae source") from None
    return S3Store(
        found["bucket"],
        prefix=(found["prefix"] or "").strip("/") or None,
        client_options={
            "allow_http": endpoint is not None and endpoint.startswith("http:"),
            "connect_timeout": timedelta(seconds=CONNECT_S),
            "timeout": timedelta(seconds=request_s),
        },
        retry_config={"max_retries": RETRIES_MAX, "retry_timeout": timedelta(seconds=request_s)},
        **_endpoint_options(endpoint),
    )


def _endpoint_options(endpoint: str | None) -> dict[str, Any]:
    return {} if endpoint is None else {"endpoint": endpoint.rstrip("/"), "region": _region()}


def _region() -> str:
    return os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION") or REGION_DEFAULT


class S3LogStore:
    """A LogStore backed by an obstore S3 client."""

    def __init__(self, store: S3Store) -> None:
        self._store = store

    async def put(self, key: str, data: bytes) -> None:
        try:
            await self._store.put_async(key, data, attributes={"Content-Type": "application/gzip"})
        except Exception as error:  # obstore's exceptions have no common base class
            raise StoreError(describe_s3_error(error)) from None

    async def get(self, key: str) -> bytes | None:
        try:
            found = await self._store.get_async(key)
            return bytes(await found.bytes_async())
        except FileNotFoundError:
            return None
        except Exception as error:
            raise StoreError(describe_s3_error(error)) from None

    async def delete(self, keys: Sequence[str]) -> None:
        try:
            await self._store.delete_async(list(keys))
        except FileNotFoundError:
            return
        except Exception as error:
            raise StoreError(describe_s3_error(error)) from None


def describe_s3_error(error: Exception) -> str:
    """Return the error's first line without the XML response body, which can echo the signed request."""
    line = str(error).partition("\n")[0].partition("<")[0].strip().rstrip(":")
    return line[:ERROR_LENGTH_MAX] or type(error).__name__
