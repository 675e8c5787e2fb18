"""The launcher of the standalone binary and its cache, with a shell in place of Horae."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.standalone import DATA, pack_shell

PER_USER = f"horae-{os.geteuid()}"
OTHER_USER = 1

pytestmark = pytest.mark.dist
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def binary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for variable, name in (("HOME", "home"), ("TMPDIR", "tmp")):
        (tmp_path / name).mkdir(0o700)
        monkeypatch.setenv(variable, str(tmp_path / name))
    for variable in ("XDG_CACHE_HOME", "HORAE_CACHE_DIR"):
        monkeypatch.delenv(variable, raising=False)
    return pack_shell(tmp_path / "binary")


def start(*command: str | Path) -> Path:
    """Run a binary, and return the directory from which its program ran."""
    return Path(subprocess.check_output([*command, "-c", "readlink /proc/$$/exe; true"], text=True).strip()).parent


def error_of(*command: str | Path) -> str:
    done = subprocess.run([*command, "-c", "true"], capture_output=True, text=True, check=False)
    assert done.returncode == 126
    return done.stderr


def files(build: Path) -> dict[Path, int]:
    """Return the time at which each file was written."""
    return {path: path.lstat().st_mtime_ns for path in build.rglob("*")}


def test_second_start_reuses_the_private_files_of_the_first(binary: Path, tmp_path: Path) -> None:
    build = start(binary)
    assert build.parent == tmp_path / "home/.cache/horae"
    assert build.stat().st_mode & 0o777 == 0o700
    assert (build / "link").readlink() == Path("lib/data")
    os.utime(build / "sh", (0, 0))
    before = files(build)
    assert files(start(pack_shell(tmp_path / "same"))) == before


def test_program_takes_the_place_of_the_launcher(binary: Path) -> None:
    caller = ["/bin/sh", "-c", 'ulimit -Sn 99; trap "" HUP; exec "$@"', "sh"]
    script = 'kill -HUP $$; echo $$ "[$1][$2]"; ulimit -Sn; cat; ls /proc/$$/fd; exit 78'
    command = [*caller, binary, "-c", script, "sh", "", "*"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.communicate("input\n")[0].split() == [str(process.pid), "[][*]", "99", "input", "0", "1", "2"]
    assert process.returncode == 78
    assert subprocess.call([binary, "-c", "kill -TERM $$"]) == -signal.SIGTERM


def test_concurrent_first_starts_share_one_copy(binary: Path) -> None:
    with ThreadPoolExecutor(12) as pool:
        [build] = set(pool.map(start, [binary] * 12))
    assert (build / "link").read_bytes() == DATA


def test_incomplete_copy_is_completed(binary: Path) -> None:
    build = start(binary)
    names = files(build).keys()
    (build / "lib/data").rename(build / "lib/data.partial")
    (build / "link").unlink()
    (build / "sh").write_bytes(b"")
    assert files(start(binary)).keys() == names
    assert (build / "link").read_bytes() == DATA


def test_failed_write_leaves_nothing_behind(binary: Path, tmp_path: Path) -> None:
    assert "file too large" in error_of("prlimit", f"--fsize={len(DATA) // 2}", binary)
    assert list((tmp_path / "home/.cache/horae").iterdir()) == []


def test_damaged_binary_does_not_run_or_spoil_the_cache(binary: Path) -> None:
    content = binary.read_bytes()
    for damaged in (content[:-1000], content.replace(DATA[100:110], bytes(10))):
        binary.write_bytes(damaged)
        assert "download" in error_of(binary).lower()
    binary.write_bytes(content)
    assert (start(binary) / "link").read_bytes() == DATA


def test_only_builds_that_were_not_started_recently_are_removed(binary: Path, tmp_path: Path) -> None:
    recent, old = start(binary), start(pack_shell(tmp_path / "old", "0"))
    unrelated = old.with_name("notes")
    unrelated.mkdir()
    for directory in (recent, old, unrelated):
        os.utime(directory, (0, 0))
    start(binary)
    new = start(pack_shell(tmp_path / "new", "2"))
    assert set(new.parent.iterdir()) == {recent, unrelated, new}


@pytest.mark.parametrize("home", ["", "missing", "binary"])
def test_temporary_directory_replaces_an_unusable_home(binary: Path, tmp_path: Path, home: str) -> None:
    assert start("env", f"HOME={home and tmp_path / home}", binary).parent == tmp_path / "tmp" / PER_USER


@needs_root
@pytest.mark.parametrize("option", ["ro", "noexec", "size=64k"])
def test_temporary_directory_replaces_an_unusable_file_system(binary: Path, tmp_path: Path, option: str) -> None:
    if subprocess.call(["unshare", "--mount", "true"]) != 0:
        pytest.skip("needs mount namespaces")
    script = f'mount -t tmpfs -o {option} tmpfs "$HOME" && exec "$@"'
    assert start("unshare", "--mount", "sh", "-c", script, "sh", binary).parent == tmp_path / "tmp" / PER_USER


@pytest.mark.parametrize(
    ("name", "mode"), [("home", 0o775), ("home/.cache", 0o757), ("home/.cache/horae", 0o1777)], ids=str
)
def test_cache_that_others_can_write_is_not_used(binary: Path, tmp_path: Path, name: str, mode: int) -> None:
    start(binary)
    (tmp_path / name).chmod(mode)
    assert start(binary).parent == tmp_path / "tmp" / PER_USER


@needs_root
@pytest.mark.parametrize("is_link", [False, True])
def test_directories_of_another_user_are_left_alone(binary: Path, tmp_path: Path, is_link: bool) -> None:
    planted = tmp_path / "tmp" / PER_USER
    planted.symlink_to(tmp_path) if is_link else planted.mkdir(0o700)
    for path in (planted, tmp_path / "home"):
        os.lchown(path, OTHER_USER, OTHER_USER)
    before = files(tmp_path)
    assert "HORAE_CACHE_DIR" in error_of(binary)
    assert files(tmp_path) == before


def test_variables_choose_the_cache(binary: Path, tmp_path: Path) -> None:
    assert start("env", f"XDG_CACHE_HOME={tmp_path}", binary).parent == tmp_path / "horae"
    tmp_path.chmod(0o777)
    assert str(tmp_path) in error_of(binary)
    assert start("env", f"HORAE_CACHE_DIR={tmp_path}", binary).parent == tmp_path / PER_USER
    assert "missing" in error_of("env", f"HORAE_CACHE_DIR={tmp_path}/missing", binary)
