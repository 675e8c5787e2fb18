"""Tests for `horae crontab import`."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from horae.cli.imports import crontab
from horae.cli.main import main
from node.interface.placeholders import masked_webhook
from tests.support.horae.cli import Horae
from tests.support.paths import ROOT

CRONTAB = r"""
MAILTO=root
SHELL=/bin/bash
HOME=/srv
0 2 * * *  /opt/backup.sh --full
@reboot /usr/bin/warm
CRON_TZ=Asia/Tokyo
RANDOM_DELAY=10
30 4 * * 1-5 date +\%F | tee x
61 * * * * never
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "crontab").write_text(CRONTAB)
    return tmp_path / "crontab"


@pytest.mark.slow
def test_imported_jobs_preserve_cron_behaviour(horae: Horae, file: Path) -> None:
    result = horae(
        "crontab", "import", str(file), "--tz", "Europe/Berlin", "--team", "ops", "--user", "root", exit_code=1
    )
    assert json.loads(result.stdout)["summary"]["created"] == 2
    backup = json.loads(horae("job", "show", "backup").stdout)
    assert backup["target"]["argv"] == ["/bin/bash", "-c", "/opt/backup.sh --full"]
    assert backup["target"]["env"] == {"PATH": "/usr/bin:/bin", "MAILTO": "root", "SHELL": "/bin/bash", "HOME": "/srv"}
    assert (backup["target"]["user"], backup["delivery"]) == ("root", "at_most_once")
    assert backup["target"]["allow_daemons"]
    assert "no mail is sent to root" in result.stderr
    assert (backup["schedule"], backup["tz"], backup["team"]) == ("0 2 * * *", "Europe/Berlin", "ops")
    assert (backup["timeout_s"], backup["max_retries"], backup["overlap_policy"]) == (366 * 86_400, 0, "allow")
    date = json.loads(horae("job", "show", "date").stdout)
    assert (date["tz"], date["jitter_s"], date["target"]["argv"][2]) == ("Asia/Tokyo", 600, "date +%F | tee x")
    rejected = [line for line in result.stderr.splitlines() if line.startswith("rejected")]
    assert [line.split(": ")[0] for line in rejected] == [f"rejected {file}:6", f"rejected {file}:10"]
    assert "@reboot is not supported" in rejected[0] and "minute" in rejected[1]
    again = horae(
        "crontab", "import", str(file), "--tz", "Europe/Berlin", "--team", "ops", "--user", "root", exit_code=1
    )
    assert json.loads(again.stdout)["summary"]["unchanged"] == 2


def test_dry_run_previews_entries_without_a_cluster(file: Path) -> None:
    arguments = ["crontab", "import", str(file), "--tz", "Europe/Berlin", "--dry-run", "--server", "http://127.0.0.1:1"]
    shown = CliRunner().invoke(main, [*arguments, "-o", "table"])
    assert shown.exit_code == 1
    header, first, second, *_ = shown.stdout.splitlines()
    assert header.split("  ")[0] == "LINE"
    assert first.split()[:8] == ["5", "backup", "0", "2", "*", "*", "*", "at"]
    assert "at 04:30 on weekdays, Asia/Tokyo" in second
    assert "note (line 5, 9): MAILTO:" in shown.stdout
    assert shown.stdout.endswith("dry run: 2 would be rejected, 2 not attempted\n")
    [backup, reboot, date, never] = json.loads(CliRunner().invoke(main, [*arguments, "-o", "json"]).stdout)["items"]
    assert (backup["line"], backup["description"]) == (5, "at 02:00 every day, Europe/Berlin")
    assert len(backup["next"]) == 2
    assert (reboot["result"], never["next"], date["refusals"]) == ("refused", [], [])


@pytest.mark.slow
def test_yaml_output_can_be_applied(horae: Horae, file: Path) -> None:
    text = horae("crontab", "import", str(file), "--tz", "UTC", "-o", "yaml", exit_code=1).stdout
    assert [document["name"] for document in yaml.safe_load_all(text)] == ["backup", "date"]
    assert f"# {file}:5: 0 2 * * *  /opt/backup.sh --full\n# note: " in text
    assert json.loads(horae("job", "list").stdout)["items"] == []
    assert json.loads(horae("job", "apply", "-f", "-", input=text).stdout)["summary"]["created"] == 2
    again = horae("crontab", "import", str(file), "--tz", "UTC", exit_code=1)
    assert json.loads(again.stdout)["summary"]["unchanged"] == 2


def test_time_zone_is_required_without_cron_tz(
    horae: Horae, file: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(crontab, "local_zone", lambda: "Europe/Vienna")
    assert "--tz Europe/Vienna" in horae("crontab", "import", str(file), exit_code=2).stderr
    horae("crontab", "import", "-", input="CRON_TZ=UTC\n@daily x\n")
    horae("crontab", "import", "-", input="@reboot x\n", exit_code=1)
    monkeypatch.undo()
    assert crontab.local_zone() is None or "/" in str(crontab.local_zone()) or crontab.local_zone() == "UTC"
    assert "no such file" in horae("crontab", "import", str(tmp_path / "none"), exit_code=2).stderr


def preview(text: str, *options: str) -> list[dict[str, Any]]:
    """Return the JSON items of a dry run without a cluster."""
    arguments = ["crontab", "import", "-", "--tz", "UTC", "--dry-run", "--server", "http://127.0.0.1:1", *options]
    return list(json.loads(CliRunner().invoke(main, arguments, input=text).stdout)["items"])


def test_user_column_takes_precedence_over_the_option() -> None:
    [item] = preview("5 4 * * * www-data /x\n", "--system", "--user", "root")
    assert item["job"]["target"]["user"] == "www-data"


def test_missing_placement_is_reported() -> None:
    [anywhere], [everywhere] = preview("@daily x\n"), preview("@daily x\n", "--run-on", "role=web", "--all-nodes")
    assert any("--run-on" in note for note in anywhere["notes"])
    assert not any("--run-on" in note for note in everywhere["notes"])
    assert (everywhere["job"]["run_on"], everywhere["job"]["all_nodes"]) == ({"role": "web"}, True)


def test_mailto_sends_output_to_its_addresses() -> None:
    mailed, silent = preview('MAILTO=a@example.org, root,b@example.org\n@daily x\nMAILTO=""\n@daily y\n')
    assert mailed["job"]["notify"] == {"to": ["a@example.org", "b@example.org"], "on": ["output"]}
    assert (mailed["refusals"], "notify" in silent["job"]) == ([], False)
    [both] = preview("MAILTO=a@example.org\n@daily x\n", "--notify-url", "https://example.org/hook")
    assert both["job"]["notify"]["on"] == ["dead", "recovered", "output"]


def test_oversized_step_keeps_its_meaning() -> None:
    hourly, wildcard = (item["job"] for item in preview("*/60 * * * * x\n*/60 2 * * * y\n"))
    assert (hourly["schedule"], "dst_gap" in hourly) == ("0 * * * *", False)
    assert (wildcard["schedule"], wildcard["dst_gap"], wildcard["dst_fold"]) == ("0 2 * * *", "skip", "both")


@pytest.mark.parametrize(
    ("line", "options", "remedy"),
    [
        ("@REBOOT x", (), "systemd"),
        ("0 0 * * * -q x", (), "options"),
        ("0 0 0 * * * x", (), "five fields"),
        ("0 0 10 ? * 2-6 x", (), 'in Quartz it means "0 10 ? * mon-fri"'),
        ("0 0 10 ? * MON-FRI x", (), 'try "0 10 ? * mon-fri"'),
        ("0 0 10 ? * 2-6 root x", ("--system",), "Quartz"),
        ("0 0 * * * root /x", (), "--system"),
        ("0 1 * * * deploy /opt/x.sh", (), "--system"),
        ("0 1 * * * deploy /opt/app/nightly --all", ("--user", "root"), "--system"),
        ("@daily deploy cd /srv && make", (), "--system"),
        ("@daily app.user RAILS_ENV=production rake x", (), "--system"),
        ("@daily deploy php artisan schedule:run", (), "--system"),
        ("@daily deploy mytool now", ("--user", "deploy"), "--system"),
        ("0 0 * * * php /opt/x.php", ("--system",), "--no-system"),
        ("0 0 * * * cd /srv && make", ("--system",), "--no-system"),
        ("0 0 * * * A=1 /opt/x.sh", ("--system",), "--no-system"),
        ("0 0 * * * /usr/bin/x now", ("--system",), "needs a user"),
    ],
)
def test_entry_that_would_run_something_else_is_rejected(line: str, options: tuple[str, ...], remedy: str) -> None:
    [item] = preview(line + "\n", *options)
    assert remedy in item["refusals"][0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "options"),
    [
        ("python3 /opt/x.py", ()),
        ("find /tmp -delete", ()),
        ("mytool /etc/mytool.conf", ()),
        ("monit status", ()),
        ("deploy /opt/x.sh", ("--no-system",)),
        ("deploy /opt/x.sh", ("--system",)),
        ("node /opt/x.sh", ("--system", "--user", "node")),
    ],
)
def test_entry_of_the_expected_kind_is_accepted(line: str, options: tuple[str, ...]) -> None:
    assert preview(f"@daily {line}\n", *options)[0]["refusals"] == []


def test_one_user_column_makes_the_other_lines_suspect() -> None:
    assert "--system" in str(preview("@daily deploy mytool now\n")[0]["notes"])
    assert all(item["refusals"] for item in preview("@daily deploy mytool now\n@daily root /x\n"))


@pytest.mark.parametrize(
    ("command", "settings"),
    [
        ("/opt/x >/dev/null 2>&1", []),
        ("/home/ada/x >> /var/log/x.log", ["ProtectHome", "ProtectSystem"]),
        ("cd ~/app && sudo ./x", ["ProtectHome", "NoNewPrivileges"]),
        ("/opt/x > /srv/out", ["ProtectSystem"]),
    ],
)
def test_notes_name_the_restrictions_of_the_shipped_unit(command: str, settings: list[str]) -> None:
    notes = "\n".join(preview(f"@daily {command}\n")[0]["notes"])
    assert "#systemd-sandbox" in notes and re.findall(r"\((\w+)\)", notes) == settings
    assert all(f"\n{setting}=" in (ROOT / "deploy/horae.service").read_text() for setting in settings)


def test_directory_is_read_as_cron_reads_it(horae: Horae, tmp_path: Path) -> None:
    folder = tmp_path / "cron.d"
    folder.mkdir()
    for name in ("shop", "blog", "shop.dpkg-old"):
        (folder / name).write_text(f"@daily www-data /srv/{name}/clean\n")
    assert "shop.dpkg-old" in horae("crontab", "import", str(folder), "--tz", "UTC").stderr
    assert json.loads(horae("job", "show", "shop-clean").stdout)["target"]["user"] == "www-data"
    alone = json.loads(horae("crontab", "import", str(folder / "shop"), "--tz", "UTC").stdout)
    assert [(item["name"], item["result"]) for item in alone["items"]] == [("shop-clean", "unchanged")]
    (folder / "blog").unlink()
    horae("crontab", "import", f"{folder}/", "--tz", "UTC", "--prune", "--yes")
    assert [job["name"] for job in json.loads(horae("job", "list").stdout)["items"]] == ["shop-clean"]


@pytest.mark.slow
def test_spool_file_runs_as_its_owner(horae: Horae, tmp_path: Path) -> None:
    (folder := tmp_path / "spool/cron/crontabs").mkdir(parents=True)
    (folder / "ada.l").write_text("@daily x\n")
    horae("crontab", "import", str(folder), "--tz", "UTC")
    assert json.loads(horae("job", "show", "x").stdout)["target"]["user"] == "ada.l"


@pytest.mark.slow
def test_notify_url_is_set_on_imported_jobs(horae: Horae) -> None:
    url = "http://127.0.0.1:9/x"
    horae("crontab", "import", "-", "--tz", "UTC", "--notify-url", url, input="RANDOM_DELAY=\n5 4 * * * /x\n")
    assert json.loads(horae("job", "show", "x").stdout)["notify"]["url"] == masked_webhook(url)


def test_empty_crontab_and_invalid_random_delay_are_reported(horae: Horae) -> None:
    assert "Nothing to import" in horae("crontab", "import", "-", "--tz", "UTC", input="# none\n").stderr
    broken = "RANDOM_DELAY=soon\n@daily x\n"
    assert "minutes" in horae("crontab", "import", "-", "--tz", "UTC", input=broken, exit_code=1).stderr


def test_invalid_utf8_rejects_only_the_entries_that_it_affects(horae: Horae, file: Path) -> None:
    file.write_bytes("# café\n@daily good\n@daily ls café\nDIR=café\n@daily ls $DIR\n".encode("latin-1"))
    result = horae("crontab", "import", str(file), "--tz", "UTC", exit_code=1)
    assert [item["result"] for item in json.loads(result.stdout)["items"]] == ["created", "refused", "refused"]
    assert result.stderr.count("not valid UTF-8") == 2
