"""`job apply --prune` deletes only what its files created, and nothing after an error or incomplete input."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from node.interface.errors import NotFound, Unavailable
from tests.support.horae.cli import Horae, create, shown_job
from tests.support.httpapi.threaded import Server

pytestmark = pytest.mark.slow


def write(file: Path, *names: str, **fields: Any) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    job = {"schedule": "@daily", "tz": "UTC", "target": {"type": "noop"}}
    file.write_text(json.dumps([job | {"name": name} | fields for name in names]))


def prune(horae: Horae, path: Path, *flags: str, exit_code: int = 0) -> Result:
    return horae("job", "apply", "-f", str(path), "--prune", "--yes", *flags, exit_code=exit_code)


def names(server: Server) -> str:
    return " ".join(sorted(job.name for job in server.backend.jobs()))


@pytest.fixture
def jobs(horae: Horae, tmp_path: Path) -> Path:
    """An applied directory with the jobs a and b in one.yaml, c in two.yaml, and d in a subfolder."""
    write(tmp_path / "jobs/one.yaml", "a", "b")
    write(tmp_path / "jobs/two.yaml", "c")
    write(tmp_path / "jobs/sub/three.yaml", "d")
    horae("job", "apply", "-f", str(tmp_path / "jobs"), "-R")
    return tmp_path / "jobs"


def test_only_the_jobs_of_the_files_are_pruned(horae: Horae, server: Server, jobs: Path) -> None:
    create(horae)
    write(jobs.parent / "other/one.yaml", "e")
    horae("job", "apply", "-f", str(jobs.parent / "other"))
    write(jobs / "one.yaml", "a")
    (jobs / "two.yaml").unlink()
    assert "would be pruned default/b\n" in prune(horae, jobs, "--diff", "-o", "table").stdout
    assert "two.yaml is gone" in prune(horae, jobs / "one.yaml", exit_code=1).stderr
    prune(horae, jobs)
    assert names(server) == "a beat d e"
    shutil.rmtree(jobs / "sub")
    assert f"-R -f {jobs}" in prune(horae, jobs, exit_code=1).stderr
    prune(horae, jobs, "-R")
    assert names(server) == "a beat e"


def test_a_job_that_moved_to_another_file_is_kept(horae: Horae, server: Server, jobs: Path) -> None:
    (jobs / "two.yaml").rename(jobs / "sub/two.yaml")
    write(jobs / "one.yaml", "a")
    write(jobs / "new.yaml", "b")
    prune(horae, jobs)
    prune(horae, jobs / "one.yaml", exit_code=1)
    prune(horae, jobs, "-R")
    prune(horae, jobs / "one.yaml")
    assert names(server) == "a b c d"


@pytest.mark.parametrize(
    "fault",
    [
        {"tz": "Europe/Berln"},
        {"exclude_calendars": ["nowhere"]},
        {"team": "locked", "target": {"type": "command", "argv": ["true"]}},
        {"team": "small"},
        {"schedule": None, "run_at": "2001-01-01T00:00:00Z"},
        {"notify": {"to": ["ops@example.org"]}},
        {"renamed_from": "a"},
    ],
    ids=str,
)
def test_a_rejected_job_stops_every_change(horae: Horae, server: Server, jobs: Path, fault: Any) -> None:
    horae("team", "set", "locked", "--target-types", "http")
    horae("team", "set", "small", "--max-jobs", "1")
    write(jobs / "one.yaml", "a", "valid")
    write(jobs / "two.yaml", "x", "y", **fault)
    prune(horae, jobs, "--dry-run", exit_code=1)
    assert "Nothing was pruned or changed" in prune(horae, jobs, exit_code=1).stderr
    assert names(server) == "a b c d"


@pytest.mark.parametrize("content", [b"", b"# disabled\n", b"\xff", b"name: [", None])
def test_an_empty_or_unreadable_file_stops_pruning(
    horae: Horae, server: Server, jobs: Path, content: bytes | None
) -> None:
    (jobs / "two.yaml").unlink()
    if content is None:
        (jobs / "two.yaml").symlink_to("missing")
    else:
        (jobs / "two.yaml").write_bytes(content)
    assert "two.yaml" in prune(horae, jobs, exit_code=1).stderr
    assert names(server) == "a b c d"


def test_an_empty_directory_prunes_nothing_but_an_empty_list_does(horae: Horae, server: Server, jobs: Path) -> None:
    (jobs / "sub/three.yaml").unlink()
    prune(horae, jobs / "sub", "--team", "default", exit_code=1)
    write(jobs / "sub/three.yaml")
    assert names(server) == "a b c d"
    prune(horae, jobs / "sub")
    assert names(server) == "a b c"


def test_team_and_selector_only_narrow_what_is_pruned(horae: Horae, server: Server, tmp_path: Path) -> None:
    create(horae, "--label", "tier=gold")
    write(tmp_path / "gold.yaml", "a", labels={"tier": "gold"})
    write(tmp_path / "plain.yaml", "b", "c")
    for team in ("default", "ops"):
        prune(horae, tmp_path, "--team", team)
    (tmp_path / "gold.yaml").unlink()
    write(tmp_path / "plain.yaml", "c")
    prune(horae, tmp_path, "-l", "tier=gold", "--team", "ops")
    assert names(server) == "a b b beat c c"
    prune(horae, tmp_path, "-l", "tier=gold")
    assert names(server) == "b b beat c c"
    assert "names no team" in prune(horae, tmp_path, exit_code=1).stderr


def test_a_failure_after_validation_stops_pruning(horae: Horae, server: Server, jobs: Path) -> None:
    async def reject(*_: Any, **__: Any) -> None:
        raise NotFound

    list_jobs = server.backend.service.jobs.list

    async def interrupt(list_jobs: Any, *, where: Any, **options: Any) -> Any:
        if where.source is not None and options.get("cursor"):
            raise Unavailable
        return await list_jobs(where=where, **options | {"limit": 2})

    write(jobs / "one.yaml", "a")
    server.backend.intercept("jobs.list", interrupt)
    prune(horae, jobs, exit_code=3)
    write(jobs / "one.yaml", "a", "new")
    server.backend.service.jobs.list = list_jobs
    server.backend.intercept("jobs.create_many", reject)
    prune(horae, jobs, exit_code=1)
    assert names(server) == "a b c d"


@pytest.mark.skipif(shutil.which("git") is None, reason="needs git")
def test_another_checkout_of_the_repository_prunes(horae: Horae, server: Server, tmp_path: Path) -> None:
    remotes = {
        "laptop": "git@git.example:Acme/shop.git",
        "fork": "https://git.example/other/shop",
        "ci": "https://ci:token@git.example:8443/acme/shop/",
    }
    for checkout, remote in remotes.items():
        for arguments in (("init", "-q", checkout), ("-C", checkout, "remote", "add", "origin", remote)):
            subprocess.run(["git", *arguments], cwd=tmp_path, check=True)
    write(tmp_path / "laptop/jobs/one.yaml", "a", "b")
    write(tmp_path / "fork/jobs/one.yaml", "c")
    write(tmp_path / "ci/jobs/one.yaml", "a")
    for checkout in remotes:
        prune(horae, tmp_path / checkout / "jobs")
    job = shown_job(horae, "a")
    assert (names(server), job["version"], job["source"]["name"]) == ("a c", 1, "files:git.example/acme/shop")


def test_a_named_source_prunes_from_any_path(horae: Horae, server: Server, jobs: Path) -> None:
    copy = Path(shutil.copytree(jobs, jobs.parent / "build-17"))
    assert json.loads(horae("job", "apply", "-f", str(copy), "-R").stdout)["summary"]["unchanged"] == 4
    horae("job", "apply", "-f", str(jobs), "-R", "--source", "shop")
    assert "whole directory" in prune(horae, copy / "sub", "--source", "shop", exit_code=1).stderr
    (copy / "two.yaml").unlink()
    prune(horae, copy, "--source", "shop")
    assert names(server) == "a b d"


def test_jobs_without_a_source_are_pruned_only_after_the_files_adopt_them(
    horae: Horae, server: Server, tmp_path: Path
) -> None:
    for name in "abc":
        create(horae, "--name", name)
    write(tmp_path / "jobs.yaml", "a", "b", "c")
    horae("job", "apply", "-f", str(tmp_path))
    write(tmp_path / "jobs.yaml", "a", "b")
    assert "2 of the jobs had no source" in prune(horae, tmp_path).stderr
    write(tmp_path / "jobs.yaml", "a")
    prune(horae, tmp_path)
    assert names(server) == "a c"


def test_an_imported_job_keeps_its_source(horae: Horae, tmp_path: Path) -> None:
    horae("crontab", "import", "-", "--tz", "UTC", input="@daily a\n")
    write(tmp_path / "jobs.yaml", "a")
    prune(horae, tmp_path)
    assert shown_job(horae, "a")["source"]["name"].startswith("crontab:")


def test_a_renamed_job_keeps_its_id_and_pause(horae: Horae, server: Server, jobs: Path) -> None:
    horae("job", "pause", "c", "--reason", "broken")
    job_id = shown_job(horae, "c")["job_id"]
    write(jobs / "two.yaml", "renamed", renamed_from="c")
    for expected in ("updated", "unchanged"):
        assert json.loads(prune(horae, jobs).stdout)["items"][-1]["result"] == expected
    job = shown_job(horae, "renamed")
    assert (names(server), job["job_id"], job["pause_reason"]) == ("a b d renamed", job_id, "broken")
    create(horae, "--name", "c")
    assert "both c and renamed exist" in prune(horae, jobs, exit_code=1).stderr


def test_a_mistyped_former_name_does_not_prune_the_job(horae: Horae, server: Server, jobs: Path) -> None:
    write(jobs / "new.yaml", "new", renamed_from="never-applied")
    prune(horae, jobs)
    write(jobs / "two.yaml", "renamed", renamed_from="cc")
    for flags in ((), ("--diff",)):
        assert "there is no job cc, and c would be pruned" in prune(horae, jobs, *flags, exit_code=1).stderr
    assert names(server) == "a b c d new"


@pytest.mark.parametrize("command", ["apply", "create"])
def test_a_copy_of_a_job_is_not_pruned(horae: Horae, server: Server, jobs: Path, command: str) -> None:
    [job] = json.loads(horae("job", "export", "c", "-o", "json").stdout)["items"]
    horae("job", command, "-f", "-", input=json.dumps(job | {"name": "copy"}))
    (jobs / "two.yaml").unlink()
    assert "default/copy is not pruned" in prune(horae, jobs).stderr
    assert names(server) == "a b copy d"


def test_a_job_that_was_renamed_by_its_file_can_be_pruned(horae: Horae, server: Server, jobs: Path) -> None:
    write(jobs / "two.yaml", "renamed", renamed_from="c")
    horae("job", "apply", "-f", str(jobs))
    (jobs / "two.yaml").unlink()
    prune(horae, jobs)
    assert names(server) == "a b d"


def test_applying_a_job_of_other_files_warns_of_their_prune(horae: Horae, server: Server, jobs: Path) -> None:
    assert not horae("job", "apply", "-R", "-f", str(jobs)).stderr
    assert not horae("job", "apply", "-f", "-", input=horae("job", "export", "c").stdout).stderr
    other = jobs.parent / "other"
    other.mkdir()
    (jobs / "two.yaml").rename(other / "two.yaml")
    assert "jobs/two.yaml in files:" in horae("job", "apply", "-f", str(other)).stderr
    prune(horae, other)
    prune(horae, jobs)
    assert names(server) == "a b c d"


@pytest.mark.parametrize("flags", [[], ["--source", "shop"]])
def test_jobs_in_subfolders_are_kept_without_recursion(
    horae: Horae, server: Server, jobs: Path, flags: list[str]
) -> None:
    prune(horae, jobs, "-R", *flags)
    write(jobs / "one.yaml", "a")
    write(jobs / "sub/deep/four.yaml", "renamed", renamed_from="b")
    (jobs / "two.yaml").rename(jobs / "sub/two.yaml")
    prune(horae, jobs, *flags)
    (jobs / "sub/two.yaml").write_text("name: [")
    prune(horae, jobs, *flags, exit_code=1)
    assert names(server) == "a b c d"


def test_a_job_in_another_file_reports_the_new_source(horae: Horae, jobs: Path) -> None:
    moved = (jobs / "two.yaml").rename(jobs / "moved.yaml")
    assert "source.keys" in horae("job", "apply", "-f", str(moved), "-o", "table").stdout
    assert horae("job", "history", "c", "-o", "table").stdout.splitlines()[1].split()[-1] == "source"


def test_notice_after_a_return_to_an_earlier_source_is_about_the_other_source(
    horae: Horae, server: Server, tmp_path: Path
) -> None:
    for source, defined in (("first", "ab"), ("second", "ac"), ("first", "a")):
        write(tmp_path / "jobs.yaml", *defined)
        notice = prune(horae, tmp_path, "--source", source).stderr
    assert names(server) == "a c"
    assert "files:second" in notice and "still have that source are not pruned" in notice


def test_confirmation_for_one_job_is_singular(horae: Horae, jobs: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    (jobs / "two.yaml").unlink()
    assert "Delete 1 job " in horae("job", "apply", "-f", str(jobs), "--prune", input="n\n", exit_code=1).stderr
