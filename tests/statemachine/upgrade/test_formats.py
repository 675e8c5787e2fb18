"""The stored formats: which open, which are refused, and which are damage."""

from contextlib import closing

import msgspec
import pytest

from node.service.backups.format import read_backup
from statemachine.machine import Machine
from statemachine.model.cluster_version import VERSION_FIRST, VERSION_MAX, UnsupportedVersion
from statemachine.model.records import FORMAT_VERSION
from statemachine.protocol.codec import encode
from statemachine.reader import StateReader
from statemachine.store.errors import CorruptState
from statemachine.store.keys import U64
from statemachine.store.tables import FORMAT_KEY, GENERATION_KEY, META_NAME, VERSIONS_KEY, slot_prefix
from statemachine.upgrade import backups
from statemachine.upgrade.member import ConvertedState, StateConverter
from tests.support.statemachine.driver import scratch_driver, scratch_environment
from tests.support.statemachine.workers import expire, open_worker, worker_token
from tests.support.upgrade.data_sets import CONVERTED, NAMES, DataSet


def is_old(environment):
    with environment.begin() as raw:
        return StateConverter().is_old(environment, raw)


def change_meta(driver, key, change):
    with driver.environment.begin(write=True) as raw:
        meta = driver.environment.open_db(META_NAME, txn=raw)
        if (value := change(raw.get(key, db=meta))) is None:
            raw.delete(key, db=meta)
        else:
            raw.put(key, value, db=meta)


def set_history(driver, *versions):
    with driver.machine.begin(write=True) as state:
        state.put(VERSIONS_KEY, encode([(version, 1) for version in versions]), db=state.tables.meta)


def chunks_of(driver):
    with closing(driver.machine.open_snapshot()) as snapshot:
        return [snapshot.read(b"", 10**6).data]


def check_current(environment):
    assert not is_old(environment)
    assert Machine(environment).versions()[2] == VERSION_FIRST
    StateReader(environment).verify()


@pytest.mark.parametrize("stored", CONVERTED)
def test_directory_is_converted_the_same_way_each_time(stored, tmp_path):
    data = DataSet(stored)
    data.unpack_directories(tmp_path)
    digests = set()
    for is_kept in (False, True):
        with closing(scratch_environment(tmp_path / "n1" / "db")) as environment:
            assert is_old(environment)
            raw = environment.begin(write=True)
            state = StateConverter().convert(environment, raw)
            digests.add(state.digest())
            assert state.index == data.applied_indexes["n1"]
            with pytest.raises(StopIteration):  # Equal states need one request.
                (exchange := state.copy_differences()).send(state.answer(next(exchange)))
            if is_kept:
                raw.commit()
                check_current(environment)
    assert len(digests) == 1


@pytest.mark.parametrize("stored", NAMES)
def test_backup_is_converted(stored, tmp_path):
    with (
        DataSet(stored).unpack_backup(tmp_path).open("rb") as file,
        closing(scratch_environment(tmp_path / "db")) as environment,
    ):
        header, chunks = read_backup(file)
        chunks = list(chunks)
        backups.check_version(header.format, chunks[0])
        backups.load(environment, header.format, chunks)
        check_current(environment)


def test_table_that_no_longer_exists_is_dropped_with_its_sum(tmp_path):
    DataSet("version-6").unpack_directories(tmp_path)
    with closing(scratch_environment(tmp_path / "n1" / "db")) as environment, environment.begin(write=True) as raw:
        names = [f"{slot_prefix(generation)}retired".encode() for generation in (1, 2)]
        for name in names:
            raw.put(b"key", b"value", db=environment.open_db(name, txn=raw))
        StateConverter().convert(environment, raw)
        assert [raw.get(name) for name in names] == [None, None]


def test_scrub_of_a_forgotten_table_starts_again(driver):
    with driver.machine.begin(write=True) as state:
        state.ledger.sums["retired"], state.ledger.scrub_table, state.ledger.scrub_sum = 5, "retired", 3
        state.ledger.forget("retired")
        assert (state.ledger.sums.get("retired"), state.ledger.scrub_table, state.ledger.scrub_sum) == (None, "", 0)


@pytest.mark.parametrize("version", [None, VERSION_MAX])
def test_current_state_and_its_backup_need_no_conversion(version, tmp_path):
    with scratch_driver(version) as driver, closing(scratch_environment(tmp_path)) as environment:
        assert not is_old(driver.environment)
        assert not is_old(environment)
        backups.check_version(FORMAT_VERSION, chunks_of(driver)[0])
        backups.load(environment, FORMAT_VERSION, chunks_of(driver))
        Machine(environment)
        with StateReader(environment).read_view() as view:
            assert view.digest() == driver.digest()
    assert StateConverter().versions() == (VERSION_FIRST, VERSION_MAX, 0)


@pytest.mark.parametrize(("version", "remedy"), [(3, "run release 0.4.0"), (VERSION_MAX + 1, "newer release")])
def test_other_cluster_versions_are_refused(driver, version, remedy):
    set_history(driver, version)
    with pytest.raises(UnsupportedVersion, match=remedy):
        is_old(driver.environment)
    with pytest.raises(UnsupportedVersion, match=remedy):
        backups.check_version(FORMAT_VERSION, chunks_of(driver)[0])


@pytest.mark.parametrize("checksum", [b"", b"another checksum"])
@pytest.mark.parametrize(("layout", "remedy"), [(2, "the build that wrote it"), (FORMAT_VERSION + 1, "newer release")])
def test_other_layouts_are_refused_whatever_their_checksum(driver, layout, remedy, checksum):
    change_meta(driver, FORMAT_KEY, lambda _: U64.pack(layout) + checksum)
    with pytest.raises(UnsupportedVersion, match=remedy):
        is_old(driver.environment)


@pytest.mark.parametrize(
    ("key", "change"),
    [
        (FORMAT_KEY, lambda stored: U64.pack(1) + stored[8:]),
        (FORMAT_KEY, lambda stored: b"\x01" + stored[1:]),
        (FORMAT_KEY, lambda stored: None),
        (GENERATION_KEY, lambda stored: b"\x01" + stored[1:]),
        (GENERATION_KEY, lambda stored: None),
    ],
)
def test_damage_is_not_taken_for_another_format(driver, key, change):
    change_meta(driver, key, change)
    with pytest.raises(CorruptState):
        is_old(driver.environment)


@pytest.mark.parametrize(
    "chunk",
    [b"\xc1", [("jobs", [b"key"])], [("jobs", [b"key", b"no checksum"])], [("#digest", [b"wrong"])], []],
    ids=str,
)
def test_invalid_backup_stores_nothing(tmp_path, chunk):
    data = chunk if isinstance(chunk, bytes) else msgspec.msgpack.encode(chunk)
    backups.check_version(FORMAT_VERSION, data)
    with closing(scratch_environment(tmp_path)) as environment:
        with pytest.raises(backups.InvalidChunk):
            backups.load(environment, FORMAT_VERSION, [data])
        assert environment.stat()["entries"] == 0


def test_the_live_replicas_leave_out_ended_sessions_and_workers(driver):
    for node in ("n1", "n2"):
        driver.open(node)
    driver.apply(expire("n2"), worker_token(), open_worker("w1"))
    with driver.machine.begin() as state:
        assert ConvertedState(state).live_replicas() == {"n1"}
