"""After `job apply --prune`, the jobs that the files own are exactly those in them. Otherwise it fails."""

import json
import random
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from node.base.clock import rfc3339
from node.interface.errors import Unavailable
from tests.support.horae.cli import Horae, shown_job
from tests.support.httpapi.backend import NOW_MS, TICK_MS
from tests.support.httpapi.threaded import Server
from tests.support.marks import long_cases

pytestmark = pytest.mark.slow

JOB = {"schedule": "@every 5s", "target": {"type": "noop"}}
INCREMENTAL = {"target": {"type": "http", "url": "https://a.example/?after=${run:previous_success_due_at}"}}


def write(file: Path, *jobs: dict[str, Any]) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps([JOB | job for job in jobs]))


def apply(horae: Horae, *paths: Path, flags: tuple[str, ...] = (), exit_code: int = 0) -> str:
    files = [word for path in paths for word in ("-f", str(path))]
    return horae("job", "apply", "-R", *files, "--prune", "--yes", "-o", "table", *flags, exit_code=exit_code).output


def drift(horae: Horae, *paths: Path, exit_code: int) -> str:
    return apply(horae, *paths, flags=("--diff", "--exit-code"), exit_code=exit_code)


def names(server: Server) -> list[str]:
    return sorted(f"{job.team}/{job.name}" for job in server.backend.jobs())


def test_an_importers_manifest_is_pruned_when_it_is_removed(horae: Horae, server: Server, tmp_path: Path) -> None:
    crontab, file = tmp_path / "crontab", tmp_path / "jobs/cron.yaml"
    crontab.write_text("0 1 * * * /bin/backup\n0 2 * * * /bin/report\n")
    file.parent.mkdir()
    manifests = horae("crontab", "import", str(crontab), "--tz", "UTC", "--run-on", "host=a", "-o", "yaml").stdout
    file.write_text(manifests)
    horae("job", "apply", "-f", str(file))
    drift(horae, file.parent, exit_code=0)
    file.write_text(next(one for one in manifests.split("---\n") if "backup" in one))
    drift(horae, file.parent, exit_code=4)
    apply(horae, file.parent)
    [job] = server.backend.jobs()
    assert "backup" in job.name and job.source is not None and job.source.name.startswith("crontab")


def test_a_teams_last_job_moves_with_its_progress_and_pause(horae: Horae, server: Server, tmp_path: Path) -> None:
    job = {"name": "sync", "max_runs": 5, "state": "active"} | INCREMENTAL
    write(tmp_path / "a.yaml", job | {"team": "red"})
    apply(horae, tmp_path)
    server.backend.finish(server.backend.fire(server.backend.jobs()[0].job_id))
    horae("job", "pause", "sync", "--reason", "incident")
    write(tmp_path / "a.yaml", job | {"team": "blue"})
    drift(horae, tmp_path, exit_code=4)
    assert "has moved to team blue" in apply(horae, tmp_path, flags=("--team", "green"), exit_code=1)
    apply(horae, tmp_path)
    moved = shown_job(horae, "sync")
    assert names(server) == ["blue/sync"]
    assert (moved["runs_used"], moved["pause_reason"]) == (1, "incident")
    assert moved["previous_success_due_at"] == rfc3339(NOW_MS + TICK_MS)


def test_a_deleted_folder_is_pruned_or_fails(horae: Horae, server: Server, tmp_path: Path) -> None:
    for team in ("red", "blue"):
        write(tmp_path / team / "jobs.yaml", {"name": "a", "team": team})
    apply(horae, *tmp_path.iterdir())
    shutil.rmtree(tmp_path / "red")
    assert "red/a: still runs" in apply(horae, *tmp_path.iterdir(), exit_code=1)
    drift(horae, *tmp_path.iterdir(), exit_code=1)
    apply(horae, tmp_path)
    assert names(server) == ["blue/a"]


@pytest.mark.parametrize(
    ("state", "command", "by_hand"), [("active", "pause", "paused"), ("paused", "resume", "active")]
)
def test_state_changes_only_when_the_file_does(
    horae: Horae, tmp_path: Path, state: str, command: str, by_hand: str
) -> None:
    write(tmp_path / "a.yaml", {"name": "a", "state": state})
    apply(horae, tmp_path)
    horae("job", command, "a")
    write(tmp_path / "a.yaml", {"name": "a", "state": state, "priority": 3})
    assert f"state is {by_hand}, but the file says {state}" in apply(horae, tmp_path)
    assert f"state is {by_hand}" in drift(horae, tmp_path, exit_code=4)
    assert shown_job(horae, "a")["state"] == by_hand
    for changed in (by_hand, state):
        write(tmp_path / "a.yaml", {"name": "a", "state": changed})
        apply(horae, tmp_path)
        assert shown_job(horae, "a")["state"] == changed
        drift(horae, tmp_path, exit_code=0)


@pytest.mark.parametrize(("before", "after"), [(None, "paused"), ("paused", "active"), ("active", "paused")])
def test_a_change_of_state_that_fails_is_repeated(
    horae: Horae, server: Server, tmp_path: Path, before: str | None, after: str
) -> None:
    errors = [Unavailable()]

    async def unreliable(original: Any, changes: Any) -> Any:
        return [errors.pop()] if errors else await original(changes)

    if before:
        write(tmp_path / "a.yaml", {"name": "a", "state": before})
        apply(horae, tmp_path)
    write(tmp_path / "a.yaml", {"name": "a", "state": after, "priority": 3})
    server.backend.intercept("jobs.change_many", unreliable)
    apply(horae, tmp_path, exit_code=3)
    apply(horae, tmp_path)
    job = shown_job(horae, "a")
    assert (job["state"], job["starts_at"], errors) == (after, None, [])


def test_an_exported_incremental_job_keeps_its_position(horae: Horae, server: Server, tmp_path: Path) -> None:
    write(tmp_path / "a.yaml", {"name": "a"} | INCREMENTAL)
    apply(horae, tmp_path)
    server.backend.finish(server.backend.fire(server.backend.jobs()[0].job_id))
    exported = horae("job", "export", "a").stdout
    horae("job", "delete", "a")
    horae("job", "apply", "-f", "-", input=exported)
    assert shown_job(horae, "a")["previous_success_due_at"] == rfc3339(NOW_MS + TICK_MS)
    server.backend.finish(server.backend.fire(server.backend.jobs()[0].job_id))
    later = shown_job(horae, "a")["previous_success_due_at"]
    horae("job", "apply", "-f", "-", "--diff", "--exit-code", input=exported)
    assert shown_job(horae, "a")["previous_success_due_at"] == later > rfc3339(NOW_MS + TICK_MS)


def test_a_bare_team_names_what_it_would_clear(horae: Horae) -> None:
    horae("team", "set", "red", "--max-jobs", "5", "--target-types", "http")
    for flags in ([], ["--diff"]):
        error = horae("job", "apply", "-f", "-", *flags, input="kind: Team\nname: red", exit_code=1).stderr
        assert "max_jobs" in error and "target_types" in error
    cleared = horae("job", "apply", "-f", "-", "-o", "table", input="kind: Team\nname: red\nmax_jobs: null").stdout
    assert "max_jobs: 5 → null" in cleared and "target_types" in cleared
    horae("job", "apply", "-f", "-", input="kind: Team\nname: red")


class Tree:
    """Random manifests in folders. `jobs` has each job's file and fields by its team and name."""

    def __init__(self, root: Path, seed: int) -> None:
        self.root, self.random = root, random.Random(seed)
        self.jobs: dict[tuple[str, str], tuple[str, dict[str, Any]]] = {}

    def _file(self) -> str:
        return self.random.choice(("", "one/", "one/deep/", "two/")) + self.random.choice(("a.yaml", "b.json"))

    def _key(self) -> tuple[str, str]:
        return self.random.choice(("red", "blue", "green")), self.random.choice("abcde")

    def edit(self) -> None:
        draw = self.random
        key = draw.choice(sorted(self.jobs)) if self.jobs else None
        action = draw.choice(("add", "add", "change", "move", "rename", "team", "delete", "file", "folder"))
        if key is None or action == "add":
            origin = {"source": {"name": "dkron:old", "keys": ["k"]}} if (new := self._key())[1] == "e" else {}
            self.jobs.setdefault(new, (self._file(), {"priority": 0, "state": "active"} | origin))
            return
        file, fields = self.jobs[key]
        if action == "change":
            fields |= {"priority": draw.randrange(5), "state": draw.choice(("active", "paused"))}
        elif action == "move":
            self.jobs[key] = self._file(), fields
        elif action in ("rename", "team"):
            team, name = self._key()
            new = (team, key[1]) if action == "team" else (key[0], name)
            if (new[1] == "e") == (key[1] == "e"):
                self.jobs[new] = self.jobs.pop(key)
        elif action == "delete":
            del self.jobs[key]
        else:
            gone = file if action == "file" else file.rpartition("/")[0] or file
            self.jobs = {one: job for one, job in self.jobs.items() if not job[0].startswith(gone)}

    def save(self) -> None:
        shutil.rmtree(self.root, ignore_errors=True)
        write(self.root / "keep.yaml")
        for file in {file for file, _ in self.jobs.values()}:
            own = [(key, fields) for key, (path, fields) in self.jobs.items() if path == file]
            write(self.root / file, *({"team": team, "name": name} | fields for (team, name), fields in own))

    def expected(self) -> set[tuple[str, str, int, bool]]:
        return {(*key, fields["priority"], fields["state"] == "paused") for key, (_, fields) in self.jobs.items()}


@pytest.mark.parametrize("seed", [0, *long_cases(*range(1, 6))])
def test_the_cluster_equals_a_tree_of_files_after_random_edits(
    horae: Horae, server: Server, tmp_path: Path, seed: int
) -> None:
    def cluster() -> set[tuple[str, str, int, bool]]:
        return {(job.team, job.name, job.priority, job.paused_ms is not None) for job in server.backend.jobs()}

    tree = Tree(tmp_path / "jobs", seed)
    for _ in range(25):
        for _ in range(tree.random.randint(1, 5)):
            tree.edit()
        tree.save()
        # A shell pattern such as jobs/* does not show what was deleted, so the command may fail instead.
        paths = sorted(tree.root.iterdir()) if tree.random.random() < 0.3 else [tree.root]
        files = [word for path in paths for word in ("-f", str(path))]
        before, command = cluster(), ("job", "apply", "-R", "--prune", *files)
        checked = horae(*command, "--diff", "--exit-code", exit_code=None).exit_code
        assert cluster() == before
        assert checked != 0 or before == tree.expected()
        if horae(*command, "--yes", exit_code=None).exit_code:
            assert (checked, cluster()) == (1, before) and paths != [tree.root]
            apply(horae, tree.root)
        assert cluster() == tree.expected()
        drift(horae, tree.root, exit_code=0)


def test_a_pause_is_shown_but_is_no_drift_without_state(horae: Horae, tmp_path: Path) -> None:
    write(tmp_path / "a.yaml", {"name": "a", "state": "paused"})
    apply(horae, tmp_path)
    write(tmp_path / "a.yaml", {"name": "a"})
    assert "write `state: active`" in apply(horae, tmp_path)
    assert "state is paused" in drift(horae, tmp_path, exit_code=0)


def test_a_position_that_cannot_be_applied_is_not_dropped(horae: Horae, tmp_path: Path) -> None:
    write(tmp_path / "a.yaml", {"name": "a"} | INCREMENTAL)
    apply(horae, tmp_path)
    write(tmp_path / "a.yaml", {"name": "a", "previous_success_due_at": rfc3339(NOW_MS)} | INCREMENTAL)
    assert "delete it first" in apply(horae, tmp_path, exit_code=1)
    horae("job", "delete", "a")
    apply(horae, tmp_path)
    drift(horae, tmp_path, exit_code=0)


def test_validate_accepts_the_empty_list_that_prunes_the_last_jobs(horae: Horae, tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text("")
    horae("job", "validate", "-f", str(tmp_path), exit_code=2)
    write(tmp_path / "a.yaml")
    horae("job", "validate", "-f", str(tmp_path))


@pytest.mark.parametrize("way", ["interrupted", "renamed", "in two steps"])
def test_every_way_to_another_team_keeps_the_position_and_pause(
    horae: Horae, server: Server, tmp_path: Path, way: str
) -> None:
    errors = [Unavailable()]

    async def unreliable(original: Any, changes: Any) -> Any:
        return [errors.pop()] if errors else await original(changes)

    write(tmp_path / "a.yaml", {"name": "a", "team": "red"} | INCREMENTAL)
    apply(horae, tmp_path)
    server.backend.finish(server.backend.fire(server.backend.jobs()[0].job_id))
    horae("job", "pause", "a", "--reason", "incident")
    name = {"name": "b", "renamed_from": "a"} if way == "renamed" else {"name": "a"}
    write(tmp_path / "a.yaml", name | {"team": "blue"} | INCREMENTAL)
    if way == "interrupted":
        server.backend.intercept("jobs.change_many", unreliable)
        apply(horae, tmp_path, exit_code=3)
    elif way == "in two steps":
        assert "continues red/a" in horae("job", "apply", "-f", str(tmp_path), "-o", "table").stdout
    apply(horae, tmp_path)
    job = shown_job(horae, name["name"])
    assert (job["team"], job["pause_reason"], job["starts_at"]) == ("blue", "incident", None)
    assert job["previous_success_due_at"] == rfc3339(NOW_MS + TICK_MS)


def test_a_namesake_in_another_team_inherits_no_pause(horae: Horae, server: Server, tmp_path: Path) -> None:
    write(tmp_path / "a.yaml", {"name": "a", "team": "red", "state": "paused"}, {"name": "a", "team": "blue"})
    apply(horae, tmp_path)
    write(tmp_path / "a.yaml", {"name": "a", "team": "blue"})
    apply(horae, tmp_path)
    assert [job.paused_ms for job in server.backend.jobs()] == [None]


@pytest.mark.parametrize("is_recreated", [False, True])
def test_an_export_changes_neither_the_owner_nor_its_last_state(
    horae: Horae, server: Server, tmp_path: Path, is_recreated: bool
) -> None:
    git(tmp_path, "init")
    write(tmp_path / "jobs/a.yaml", {"name": "a", "state": "active"})
    apply(horae, tmp_path / "jobs")
    horae("job", "pause", "a")
    (tmp_path / "export.yaml").write_text(horae("job", "export", "a").stdout)
    if is_recreated:
        horae("job", "delete", "a")
    horae("job", "apply", "-f", str(tmp_path / "export.yaml"))
    assert "state is paused" in apply(horae, tmp_path / "jobs")
    horae("job", "apply", "-f", str(tmp_path / "export.yaml"))
    write(tmp_path / "jobs/a.yaml")
    apply(horae, tmp_path / "jobs")
    assert names(server) == []


def test_a_subfolder_of_a_named_set_prunes_nothing(horae: Horae, server: Server, tmp_path: Path) -> None:
    write(tmp_path / "top.yaml", {"name": "top"})
    write(tmp_path / "x/x.yaml", {"name": "x"})
    apply(horae, tmp_path, flags=("--source", "s"))
    write(tmp_path / "x/x.yaml", {"name": "x2"})
    assert f"applied from {tmp_path};" in apply(horae, tmp_path / "x", flags=("--source", "s"), exit_code=1)
    assert names(server) == ["default/top", "default/x"]


def git(folder: Path, *arguments: str) -> None:
    subprocess.run(["git", "-C", folder, *arguments], check=True, capture_output=True)


@pytest.mark.parametrize("kind", ["sparse", "submodule"])
def test_a_file_that_is_not_checked_out_is_not_deleted(horae: Horae, server: Server, tmp_path: Path, kind: str) -> None:
    git(tmp_path, "init")
    for name in "ab":
        write(tmp_path / f"jobs/{name}/jobs.yaml", {"name": name})
    apply(horae, tmp_path / "jobs")
    if kind == "sparse":
        git(tmp_path, "add", ".")
        git(tmp_path, "update-index", "--skip-worktree", "jobs/b/jobs.yaml")
    else:
        git(tmp_path, "update-index", "--add", "--cacheinfo", f"160000,{'1' * 40},jobs/b")
    shutil.rmtree(tmp_path / "jobs/b")
    assert "jobs/b/jobs.yaml is not checked out" in apply(horae, tmp_path / "jobs")
    apply(horae, tmp_path / "jobs/a")
    assert names(server) == ["default/a", "default/b"]


def test_a_linked_folder_is_named_as_unread(horae: Horae, tmp_path: Path) -> None:
    write(tmp_path / "jobs/a.yaml", {"name": "a"})
    write(tmp_path / "shared/b.yaml", {"name": "b"})
    (tmp_path / "jobs/sub").symlink_to("../shared")
    assert "jobs/sub, a link to a folder" in apply(horae, tmp_path / "jobs")
