"""The CLI and the importers show no literal credential, and lose none."""

import json
from pathlib import Path

import pytest
import yaml

from horae.cli.apply.diff import read_desired
from node.interface.placeholders import parts_of
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server

JOB = {
    "name": "leak",
    "schedule": "0 0 1 1 *",
    "tz": "UTC",
    "notify": {"to": ["ntfy://127.0.0.1:9000/chat"], "url": "http://127.0.0.1:9000/hook/SECRETPATH"},
    "target": {"type": "http", "url": "http://bob:hunter2@127.0.0.1:9000/leak"},
}
CRONTAB = "PGPASSWORD=hunter2\n0 2 * * * pg_dump app\n0 3 * * * mysqldump -phunter2 app\n"


def test_export_has_placeholders_that_keep_the_stored_values(horae: Horae, server: Server) -> None:
    assert not horae("job", "apply", "-f", "-", input=json.dumps(JOB)).stderr
    stored = parts_of(server.backend.jobs()[0])
    export = horae("job", "export", "leak")
    assert "default/leak: target.url, notify.url, notify.to[0]" in export.stderr
    horae("job", "apply", "-f", "-", "--diff", "--exit-code", input=export.stdout)
    outputs = [
        export,
        horae("job", "apply", "-f", "-", input=export.stdout + "priority: 1\n"),
        horae("job", "update", "leak", "--priority", "2"),
        horae("job", "show", "leak", "-o", "table"),
        horae("job", "history", "leak"),
        horae("job", "apply", "-f", "-", input=export.stdout.replace("name: leak", "name: copy"), exit_code=1),
    ]
    assert not [one.output for one in outputs if "hunter2" in one.output or "SECRETPATH" in one.output]
    [job] = server.backend.jobs()
    assert (parts_of(job), job.priority) == (stored, 2)
    horae("job", "update", "leak", "--url", "http://bob:changed@127.0.0.1:9000/leak")
    assert "bob:changed@" in parts_of(server.backend.jobs()[0])["target"]["url"]


TEAM = {"kind": "Team", "name": "red", "notify": {"to": ["ntfy://bob:hunter2@127.0.0.1:9000/chat"]}}


@pytest.mark.parametrize(("manifest", "path"), [(JOB, "target.url"), (TEAM, "notify.to[0]")], ids=["job", "team"])
def test_apply_notices_a_changed_credential(horae: Horae, manifest: dict, path: str) -> None:
    same, changed = json.dumps(manifest), json.dumps(manifest).replace("hunter2", "hunter3")
    diff = ("job", "apply", "-f", "-", "--diff", "--exit-code", "-o", "table")
    horae("job", "apply", "-f", "-", input=same)
    horae(*diff, input=same)
    drift = horae(*diff, input=changed, exit_code=4).output
    assert f"~ {path}" in drift and "hunter" not in drift
    assert "updated" in horae("job", "apply", "-f", "-", "-o", "table", input=changed).stdout.splitlines()[0]
    horae(*diff, input=changed)


def test_manifest_says_where_its_placeholders_and_hidden_values_are() -> None:
    literal = read_desired(JOB, team=None, now_ms=0)
    assert (literal.masked, literal.has_secret) == ((), True)
    exported = read_desired(
        JOB | {part: literal.definition[part] for part in ("target", "notify")}, team=None, now_ms=0
    )
    assert (exported.masked, exported.has_secret) == (("target.url", "notify.url", "notify.to[0]"), False)
    assert exported.definition == literal.definition
    # A fingerprint shows a change of these URLs.
    assert not read_desired(JOB | {"target": {"type": "noop"}}, team=None, now_ms=0).has_secret


@pytest.fixture
def crontab(tmp_path: Path) -> Path:
    (tmp_path / "crontab").write_text(CRONTAB)
    return tmp_path / "crontab"


@pytest.mark.slow
@pytest.mark.parametrize("output", ["table", "json", "yaml"])
def test_import_shows_no_credential(horae: Horae, crontab: Path, output: str) -> None:
    text = horae("crontab", "import", str(crontab), "--tz", "UTC", "-o", output).output
    assert "hunter2" not in text
    assert "mysqldump -p********" in text


def test_import_applies_a_changed_credential(horae: Horae, server: Server, crontab: Path) -> None:
    def summary(*flags: str) -> dict[str, int]:
        return json.loads(horae("crontab", "import", str(crontab), "--tz", "UTC", *flags).stdout)["summary"]

    assert (summary()["created"], summary()["unchanged"]) == (2, 2)
    crontab.write_text(CRONTAB.replace("hunter2", "changed"))
    assert summary("--dry-run")["updated"] == summary()["updated"] == 2
    stored = str([parts_of(job) for job in server.backend.jobs()])
    assert stored.count("changed") == 3 and "hunter2" not in stored


def test_import_stores_credentials_as_secrets(horae: Horae, server: Server, crontab: Path) -> None:
    crontab.write_text("PGPASSWORD=hunter2\n0 2 * * * pg_dump app\n")
    command = ("crontab", "import", str(crontab), "--tz", "UTC", "--store-secrets")
    horae(*command, "--dry-run")
    assert json.loads(horae("secret", "list").stdout)["items"] == []
    printed = horae(*command, "-o", "yaml")
    assert "hunter2" not in printed.output
    reference = yaml.safe_load(printed.stdout)["target"]["env"]["PGPASSWORD"]
    name = reference.removeprefix("${secret:").removesuffix("}")
    assert server.backend.secret_value("default", name) == "hunter2"
    crontab.write_text("PGPASSWORD=changed\n0 2 * * * pg_dump app\n")
    horae(*command)
    assert parts_of(server.backend.jobs()[0])["target"]["env"]["PGPASSWORD"] == reference
    assert server.backend.secret_value("default", name) == "changed"
