"""A node and the offline commands refuse data that they cannot open, say why, and write nothing."""

import subprocess
from contextlib import closing

import lmdb
import msgpack
import pytest

from node.launcher.cluster import LocalCluster
from node.launcher.process import HORAE
from raftlog.process import EXIT_UNSUPPORTED_VERSION
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.protocol.codec import encode
from statemachine.store.checksums import Table
from statemachine.store.keys import U64
from tests.support.cluster.cli import horae
from tests.support.upgrade.data_sets import DataSet

pytestmark = pytest.mark.slow


def versions(version):
    row = Table("meta", None, []).seal(b"cluster_versions", encode([(version, 1)]))
    return [(b"state/0000000%d/meta" % slot, b"cluster_versions", row) for slot in (1, 2)]


FORMATS = {
    "newer cluster version": (versions(VERSION_MAX + 1), "install a newer release"),
    "newer layout": ([(b"state/meta", b"format", U64.pack(4) + b"new checksum")], "install a newer release"),
    "newer log": ([(b"raft/meta", b"format", msgpack.packb(4) + b"new checksum")], "install a newer release"),
}


def files_in(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*")}


@pytest.mark.parametrize(("rows", "remedy"), FORMATS.values(), ids=FORMATS)
async def test_unknown_format_is_left_untouched(tmp_path, rows, remedy):
    cluster = LocalCluster(tmp_path)
    DataSet("version-6").unpack_directories(tmp_path)
    data_dir = cluster.places["n1"].data_dir
    with closing(lmdb.open(str(data_dir / "db"), max_dbs=256)) as environment, environment.begin(write=True) as raw:
        for table, key, value in rows:
            raw.put(key, value, db=environment.open_db(table, txn=raw))
    with (data_dir / "db" / "data.mdb").open("ab") as file:
        file.write(bytes(1 << 20))  # the padding that a node keeps after the last page
    before = files_in(data_dir)
    try:
        cluster.start("n1")
        assert await cluster.wait_exit("n1") == EXIT_UNSUPPORTED_VERSION
    finally:
        await cluster.close()
    code, output = await horae("cluster", "defrag", "--data-dir", str(data_dir))
    assert code == 1
    for text in (cluster.log_tail("n1"), output):
        assert remedy in text and "Traceback" not in text and "corrupt" not in text
    assert files_in(data_dir) == before


async def test_held_version_is_not_converted(tmp_path):
    cluster = LocalCluster(tmp_path, environment={"HORAE_HOLD_CLUSTER_VERSION": "true"})
    DataSet("version-6").unpack_directories(tmp_path)
    before = files_in(cluster.places["n1"].data_dir)
    try:
        cluster.start("n1")
        assert await cluster.wait_exit("n1") == 1
    finally:
        await cluster.close()
    assert "without HORAE_HOLD_CLUSTER_VERSION" in cluster.log_tail("n1")
    assert files_in(cluster.places["n1"].data_dir) == before


@pytest.mark.parametrize("stored", ["unversioned", "version-6"])
async def test_offline_commands_leave_an_old_directory_to_its_release(tmp_path, stored):
    DataSet(stored).unpack_directories(tmp_path)
    before = files_in(tmp_path)
    for command in (["defrag"], ["recover"], ["backup", str(tmp_path / "backup")]):
        code, output = await horae("cluster", *command, "--data-dir", str(tmp_path / "n1"))
        assert code == 1 and "format of an earlier release" in output, output
    assert files_in(tmp_path) == before


def test_newer_backup_is_refused_before_its_checksum_is_read(tmp_path):
    backup = DataSet("version-6").unpack_backup(tmp_path)
    backup.write_bytes(backup.read_bytes().replace(b'"format":3', b'"format":4', 1))
    command = [*HORAE, "cluster", "restore", backup, "--data-dir", tmp_path / "restored"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 1 and "install a newer release" in result.stderr
    assert not (tmp_path / "restored").exists()
