"""The S3 client on a real server, and the in-memory fake that must behave like it."""

from collections.abc import Iterator

import pytest

from node.base.config import ConfigError
from node.base.s3 import S3Store, StoreError, check_s3_store
from node.runlogs.remote import open_log_store
from tests.support.node.object_stores import ACCESS_KEY, BUCKET, SECRET_KEY, MemoryStore, s3_server

LARGE = bytes(range(256)) * 4096


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with s3_server(tmp_path_factory.mktemp("s3")) as url:
        yield url


@pytest.fixture
def credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)


@pytest.fixture(params=["memory", "s3"])
def store(request: pytest.FixtureRequest, credentials: None) -> S3Store:
    if request.param == "memory":
        return MemoryStore()
    return open_log_store(f"s3://{BUCKET}/{request.node.name.partition('[')[0]}/", request.getfixturevalue("endpoint"))


async def test_objects_round_trip(store: S3Store) -> None:
    await store.put("0193f2/a.1.log.gz", LARGE)
    await store.put("0193f2/a.2.log.gz", b"")
    assert await store.get("0193f2/a.1.log.gz") == LARGE
    assert await store.get("0193f2/a.2.log.gz") == b""


async def test_put_overwrites_an_existing_object(store: S3Store) -> None:
    await store.put("k", b"one")
    await store.put("k", b"two")
    assert await store.get("k") == b"two"


async def test_missing_object_reads_as_none_and_delete_is_idempotent(store: S3Store) -> None:
    assert await store.get("never") is None
    await store.put("k", b"one")
    await store.delete(["k", "never"])
    await store.delete(["k"])
    assert await store.get("k") is None


async def test_prefixes_isolate_stores_in_one_bucket(endpoint: str, credentials: None) -> None:
    ones, others = (open_log_store(f"s3://{BUCKET}/{prefix}", endpoint) for prefix in ("ones", "others"))
    await ones.put("k", b"x")
    assert (await others.get("k"), await open_log_store(f"s3://{BUCKET}", endpoint).get("ones/k")) == (None, b"x")


@pytest.mark.parametrize("problem", ["wrong secret", "no such bucket", "unreachable"])
async def test_store_error_is_one_line_without_secrets(
    endpoint: str, credentials: None, monkeypatch: pytest.MonkeyPatch, problem: str
) -> None:
    if problem == "wrong secret":
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY + "x")
    bucket = "another-bucket" if problem == "no such bucket" else BUCKET
    store = open_log_store(f"s3://{bucket}", "http://127.0.0.1:1" if problem == "unreachable" else endpoint)
    with pytest.raises(StoreError) as error:
        await store.put("k", b"x")
    message = str(error.value)
    assert message and "\n" not in message and "<" not in message
    assert SECRET_KEY not in message and ACCESS_KEY not in message


@pytest.mark.parametrize(
    ("address", "endpoint"),
    [
        ("", None),
        ("bucket", None),
        ("https://bucket", None),
        ("s3://", None),
        ("s3://UPPER", None),
        ("s3://key:secret@bucket", None),
        ("s3://bucket/a b", None),
        ("s3://bucket", "127.0.0.1:9000"),
        ("s3://bucket", "http://user:secret@host"),
        ("s3://bucket", "ftp://host"),
    ],
)
def test_invalid_store_address_is_rejected(address: str, endpoint: str | None) -> None:
    with pytest.raises(ConfigError, match="log-store") as error:
        check_s3_store(address, endpoint, "log-store")
    assert "secret" not in str(error.value)
