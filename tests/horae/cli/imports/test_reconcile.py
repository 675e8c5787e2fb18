"""Tests for importing again: identity, the three-way merge and pruning."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from horae.cli.imports.entry import Imported
from horae.cli.imports.importer import run_import
from horae.cli.imports.merge import digest
from horae.cli.imports.options import ImportOptions, import_options
from horae.cli.support.api import call
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import NoopTarget
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server

SHOP = "0 1 * * * cd /srv/shop && php artisan schedule:run"
BLOG = SHOP.replace("shop", "blog")


@dataclass
class Cluster:
    horae: Horae
    address: str
    folder: Path

    def load(self, *lines: str, file: str = "crontab", flags: str = "", exit_code: int = 0) -> dict[str, Any]:
        """Import a crontab and return the items of the output by job name."""
        text, path = "".join(f"{line}\n" for line in lines), self.folder / file
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        arguments = ["-" if file == "-" else str(path), "--tz", "UTC", *flags.split()]
        result = self.horae("crontab", "import", *arguments, input=text, exit_code=exit_code)
        return {item["name"]: item for item in json.loads(result.stdout)["items"]}

    def load_job(self, exit_code: int = 0, **fields: Any) -> dict[str, Any]:
        """Import one job, as a converter that can set any field would."""
        body = {"name": "a", "target": {"type": "noop"}} | (
            fields if "run_at" in fields else {"schedule": "@every 1h"} | fields
        )

        @click.command()
        @click.option("--team")
        @import_options
        def command(options: ImportOptions, team: str | None) -> None:
            run_import([Imported(file="f", line=1, text="a", source="test", key="a", body=body)], options, noun="jobs")

        result = CliRunner().invoke(command, ["--server", self.address])
        assert result.exit_code == exit_code, (result.output, result.exception)
        return dict(json.loads(result.stdout)["items"][0])

    def jobs(self) -> dict[str, Any]:
        return {job["name"]: job for job in json.loads(self.horae("job", "list").stdout)["items"]}

    def commands(self) -> list[str]:
        return sorted(job["target"]["argv"][2] for job in self.jobs().values())

    def edit(self, name: str, patch: dict[str, Any]) -> None:
        job_id = self.jobs()[name]["job_id"]
        call(self.address, lambda client: client.patch_job(job_id, patch))


@pytest.fixture
def cluster(horae: Horae, server: Server, tmp_path: Path) -> Iterator[Cluster]:
    with click.Context(click.Command("test")):  # `call` reads the connection settings from a context.
        yield Cluster(horae, server.address, tmp_path)


def results(items: dict[str, Any]) -> dict[str, str]:
    return {name: item["result"] for name, item in items.items()}


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), [("a", "b"), ("-", "-"), ("a", "a")])
def test_same_program_in_another_directory_is_another_job(cluster: Cluster, first: str, second: str) -> None:
    cluster.load(SHOP, file=first)
    cluster.load(BLOG, file=second)
    assert set(cluster.jobs()) == {"shop-artisan-schedule-run", "blog-artisan-schedule-run"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"file": "a/crontab"}, {"file": "b/crontab"}),
        ({"file": "-"}, {"file": "-"}),
        ({"flags": "--source web1"}, {"flags": "--source web2"}),
        ({"flags": "--run-on host=web1"}, {"flags": "--run-on host=web2 --prune --yes"}),
        ({"file": "-", "flags": "--source web --user ada"}, {"file": "-", "flags": "--source web --user bob"}),
    ],
)
def test_different_sources_never_overwrite_each_other(cluster: Cluster, first: Any, second: Any) -> None:
    cluster.load("@daily backup --one", **first)
    [(name, item)] = cluster.load("@daily backup --two", **second).items()
    assert name.startswith("backup-") and any("is taken" in note for note in item["notes"])
    assert results(cluster.load("@daily backup --one", **first)) == {"backup": "unchanged"}
    assert results(cluster.load("@daily backup --two", **second)) == {name: "unchanged"}
    assert cluster.commands() == ["backup --one", "backup --two"]


def test_host_name_is_part_of_the_source(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.load("@daily backup")
    monkeypatch.setattr("socket.gethostname", lambda: "another")
    [item] = cluster.load("@daily backup").values()
    assert item["result"] == "created" and any("both jobs will run" in note for note in item["notes"])


@pytest.mark.slow
def test_job_made_by_hand_is_never_replaced(cluster: Cluster) -> None:
    cluster.horae("job", "create", "--name", "backup", "--schedule", "@every 1h", "--noop")
    manifest = cluster.horae("crontab", "import", "-", "--tz", "UTC", "-o", "yaml", input="@daily backup\n").stdout
    cluster.horae("job", "apply", "-f", "-", input=manifest, exit_code=1)
    cluster.load("@daily backup", flags="--prune --yes")
    assert (len(cluster.jobs()), cluster.jobs()["backup"]["version"]) == (2, 1)


def test_name_that_is_taken_during_the_import_gets_a_suffix(cluster: Cluster, server: Server) -> None:
    sizes = []

    async def create_many(create_many: Any, jobs: Any) -> Any:
        if not sizes:
            await create_many.__self__.create(JobRequest(name="b", schedule="@every 1h", target=NoopTarget()))
        sizes.append(len(jobs))
        return await create_many(jobs)

    server.backend.intercept("jobs.create_many", create_many)
    items = cluster.load("@daily a", "@daily b", "@daily c")
    assert [(name[:2], result) for name, result in results(items).items()] == [
        (name, "created") for name in ("a", "b-", "c")
    ]
    assert sizes == [3, 1]


def test_entry_is_imported_without_mail_if_the_nodes_cannot_send_any(cluster: Cluster) -> None:
    for result in ("created", "unchanged"):
        item = cluster.load("MAILTO=ops@example.org", "@daily a")["a"]
        assert item["result"] == result and any("without notify.to" in note for note in item["notes"])


@pytest.mark.slow
def test_unnamed_standard_input_cannot_update_a_job(cluster: Cluster) -> None:
    cluster.load("@daily backup", file="-")
    [remedy] = cluster.load("@hourly backup", file="-", exit_code=1)["backup"]["refusals"]
    assert cluster.jobs()["backup"]["schedule"] == "@daily"
    source = remedy.partition("--source ")[2].split()[0]
    assert results(cluster.load("@hourly backup", file="-", flags=f"--source {source}")) == {"backup": "updated"}
    cluster.horae("crontab", "import", "-", "--prune", "--yes", input="", exit_code=2)


@pytest.mark.slow
def test_reordering_and_inserting_lines_changes_no_job(cluster: Cluster) -> None:
    lines = ["0 1 * * * sync", "0 2 * * * sync", "0 2 * * * sync", "0 1 * * * sync --all"]
    cluster.load(*lines)
    before = cluster.jobs()
    assert len(before) == 4
    cluster.load("0 0 * * * sync", *reversed(lines))
    after = cluster.jobs()
    assert (len(after), {name: after[name] for name in before}) == (5, before)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "paths"),
    [
        (["0 5 * * * /opt/backup.sh --full"], ["schedule"]),
        (["0 1 * * * nice /opt/backup.sh now > /tmp/log"], ["target.argv"]),
        (["0 5 * * * /opt/backup.sh --quick"], ["schedule", "target.argv"]),
        (["A=1", "0 1 * * * /opt/backup.sh --full"], ["target.env.A"]),
    ],
)
def test_changed_entry_updates_its_job(cluster: Cluster, lines: list[str], paths: list[str]) -> None:
    cluster.load("0 1 * * * /opt/backup.sh --full", SHOP)
    before = cluster.jobs()
    for flags in ("--dry-run", ""):
        assert cluster.jobs() == before
        items = cluster.load(SHOP, *lines, flags=flags)
        assert results(items) == {"shop-artisan-schedule-run": "unchanged", "backup": "updated"}
        assert [change["path"] for change in items["backup"]["changes"]] == paths
    assert set(results(cluster.load(SHOP, *lines)).values()) == {"unchanged"}


@pytest.mark.slow
def test_edits_and_a_pause_survive_an_update(cluster: Cluster) -> None:
    cluster.load("A=1", "B=1", "C=1", "0 1 * * * backup")
    cluster.edit("backup", {"name": "db", "timeout_s": 60, "priority": 9, "target": {"env": {"B": None, "D": "1"}}})
    cluster.horae("job", "pause", "db")
    item = cluster.load("A=2", "B=1", "0 2 * * * backup")["db"]
    assert set(item["kept"]) == {"timeout_s", "priority", "target.env.B", "target.env.D", "state"}
    job = cluster.jobs()["db"]
    assert (job["schedule"], job["timeout_s"], job["priority"], job["state"]) == ("0 2 * * *", 60, 9, "paused")
    assert job["target"]["env"] == {"PATH": "/usr/bin:/bin", "A": "2", "D": "1"}


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "schedule"), [("keep", "0 3 * * *"), ("overwrite", "0 2 * * *")])
def test_conflict_changes_nothing_until_it_is_resolved(cluster: Cluster, choice: str, schedule: str) -> None:
    cluster.load("0 1 * * * backup")
    cluster.edit("backup", {"schedule": "0 3 * * *"})
    before, changed = cluster.jobs(), ("A=1", "0 2 * * * backup")
    item = cluster.load(*changed, exit_code=1)["backup"]
    assert (item["conflicts"], cluster.jobs()) == (
        [{"path": "schedule", "old": "0 3 * * *", "new": "0 2 * * *"}],
        before,
    )
    cluster.load(*changed, flags=f"--on-conflict {choice}")
    assert results(cluster.load(*changed)) == {"backup": "unchanged"}
    job = cluster.jobs()["backup"]
    assert (job["schedule"], job["target"]["env"]["A"]) == (schedule, "1")


@pytest.mark.slow
def test_table_output_shows_the_diff(cluster: Cluster) -> None:
    cluster.load("0 1 * * * backup", SHOP)
    (file := cluster.folder / "crontab").write_text("0 2 * * * backup\n")
    shown = cluster.horae("crontab", "import", str(file), "--tz", "UTC", "-o", "table").stdout
    assert 'updated default/backup\n  ~ schedule: "0 1 * * *" → "0 2 * * *"\ndisappeared default/shop-' in shown


@pytest.mark.slow
def test_job_apply_keeps_the_source(cluster: Cluster) -> None:
    cluster.load("0 1 * * * backup")
    source = cluster.jobs()["backup"]["source"]
    manifest = json.dumps({"name": "backup", "schedule": "@every 1h", "target": {"type": "noop"}})
    cluster.horae("job", "apply", "-f", "-", input=manifest)
    [item] = json.loads(cluster.horae("job", "apply", "-f", "-", "--diff", input=manifest).stdout)["items"]
    assert (item["result"], cluster.jobs()["backup"]["source"]) == ("unchanged", source)
    assert results(cluster.load("0 1 * * * backup")) == {"backup": "unchanged"}
    assert cluster.load("0 1 * * * backup --all", exit_code=1)["backup"]["conflicts"][0]["path"] == "target"


@pytest.mark.slow
def test_disappeared_entry_is_deleted_only_by_prune(cluster: Cluster) -> None:
    cluster.load("@daily a", "@daily b")
    cluster.load("@daily c", file="other")
    assert results(cluster.load("@daily a")) == {"a": "unchanged", "b": "disappeared"}
    assert cluster.load("@daily a", flags="--prune --dry-run")["b"]["result"] == "pruned"
    cluster.horae("crontab", "import", str(cluster.folder / "crontab"), "--tz", "UTC", "--prune", exit_code=2)
    cluster.load("# none", flags="--prune --yes --team other")
    assert cluster.commands() == ["a", "b", "c"]
    cluster.load("@daily a", flags="--prune --yes")
    assert cluster.commands() == ["a", "c"]
    cluster.load("# none", flags="--prune --yes")
    assert cluster.commands() == ["c"]


@pytest.mark.slow
def test_prune_changes_nothing_after_an_error(cluster: Cluster) -> None:
    cluster.load("@daily a", "@daily b")
    cluster.load("@daily a", "@daily new", "@reboot d", flags="--prune --yes", exit_code=1)
    cluster.horae("team", "set", "default", "--target-types", "http")
    assert "may not use command" in str(cluster.load("@daily a", "@daily new", flags="--dry-run", exit_code=1))
    cluster.load("@daily a", "@daily new", flags="--prune --yes", exit_code=1)
    assert cluster.commands() == ["a", "b"]


@pytest.mark.slow
@pytest.mark.parametrize("text", ["", "\n", "@daily a"])
def test_empty_or_truncated_pipe_prunes_nothing(cluster: Cluster, text: str) -> None:
    cluster.load("@daily a", "@daily b", file="-", flags="--source web1")
    flags = ("--tz", "UTC", "--source", "web1", "--prune", "--yes")
    cluster.horae("crontab", "import", "-", *flags, input=text, exit_code=2)
    assert cluster.commands() == ["a", "b"]


@pytest.mark.slow
def test_directory_does_not_prune_the_files_that_it_skips(cluster: Cluster) -> None:
    cluster.load("@daily a", file="tabs/shop.old")
    arguments = ("crontab", "import", str(cluster.folder / "tabs"), "--tz", "UTC", "--prune", "--yes")
    cluster.horae(*arguments, exit_code=2)
    cluster.load("@daily b", file="tabs/blog")
    cluster.horae(*arguments)
    assert cluster.commands() == ["a", "b"]


@pytest.mark.parametrize("typo", ["61 1 * * * backup", "0 1 * * backup"])
def test_job_of_a_broken_line_is_not_pruned(cluster: Cluster, typo: str) -> None:
    cluster.load("0 1 * * * backup")
    cluster.load(typo, flags="--prune --yes", exit_code=1)
    assert cluster.jobs()["backup"]["version"] == 1


@pytest.mark.slow
def test_import_into_another_team_warns_about_the_first(cluster: Cluster) -> None:
    cluster.load("@daily a")
    assert any("default/a" in note for note in cluster.load("@daily a", flags="--team ops")["a"]["notes"])


def test_source_lifts_only_its_own_pause_and_never_pauses_a_job(cluster: Cluster) -> None:
    suspended: dict[str, Any] = {"state": "paused", "pause_reason": "suspended"}
    for fields, state in [(suspended, "paused"), ({}, "active"), (suspended, "active")]:
        cluster.load_job(**fields)
        assert cluster.jobs()["a"]["state"] == state
    cluster.horae("job", "resume", "a")
    assert cluster.load_job(**suspended)["kept"] == ["state"]
    cluster.horae("job", "pause", "a")
    assert cluster.load_job(exit_code=1)["result"] == "conflict"


@pytest.mark.slow
def test_source_can_add_and_remove_structured_fields(cluster: Cluster) -> None:
    http = {"type": "http", "url": "https://example.org/"}
    tls = {"ca_cert": "${secret:ca}"}
    steps: list[dict[str, Any]] = [
        {"target": http | {"tls": tls, "headers": {"A": "1"}}, "notify": {"url": http["url"], "on": ["late"]}},
        {"target": http, "run_at": "2999-01-01T00:00:00Z", "labels": {"a.b": "c"}},
        {},
    ]
    cluster.load_job()
    for fields in steps:
        assert cluster.load_job(**fields)["result"] == "updated"
        assert cluster.load_job(**fields)["kept"] == []


def with_passwords(password: str) -> list[str]:
    """Return a crontab with a credential in each place. Only the first key tells its entries apart."""
    return [
        f"PGPASSWORD={password}",
        f"0 1 * * * dump --password={password}1",
        f"0 1 * * * dump --password={password}2",
        f"0 2 * * * load%token={password}",
        f"0 3 * * * curl https://hooks.slack.com/services/T/B/{password}1",
        f"0 3 * * * curl https://hooks.slack.com/services/T/B/{password}2",
    ]


@pytest.mark.slow
def test_names_and_sources_do_not_depend_on_credentials(cluster: Cluster) -> None:
    def visible(password: str) -> dict[str, Any]:
        cluster.load(*with_passwords(password))
        return {name: job["source"] for name, job in cluster.jobs().items()}

    first = visible("hunter")
    assert len(first) == 5
    assert "hunter" not in json.dumps(first)
    assert visible("swordfish") == first


@pytest.mark.slow
@pytest.mark.parametrize("file", ["crontab", "-"])
def test_jobs_with_unmasked_digests_are_recognised_and_lose_them(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, file: str
) -> None:
    lines = with_passwords("hunter")
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("horae.cli.imports.crontab_convert._masked", lambda entry: entry)
        cluster.load(*lines, file=file)
    for name in cluster.jobs():
        cluster.edit(name, {"source": {"digests": {"target.env.PGPASSWORD": digest("hunter")}}})
    before = cluster.jobs()
    unmasked = {digest("hunter"), *(job["source"]["keys"][0] for job in before.values())}
    for _ in range(2):
        items = cluster.load(*lines, file=file)
        assert {name: item["result"] for name, item in items.items()} == dict.fromkeys(before, "unchanged")
    stored = json.dumps([job["source"] for job in cluster.jobs().values()])
    assert not [one for one in unmasked if one in stored]


@pytest.mark.slow
def test_a_pipe_without_a_source_replaces_no_credential(cluster: Cluster) -> None:
    cluster.load("@daily dump --password=hunter", file="-")
    [item] = cluster.load("@daily dump --password=swordfish", file="-").values()
    assert any("--source" in note for note in item["notes"])
    assert cluster.jobs()["dump"]["version"] == 1
