"""Tests for `horae crontab import`."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from horae.cli.imports import crontab
from horae.cli.main import main
from tests.support.horae.cli import Horae

CRONTAB = r"""
MAILTO=ops@example.org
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


def test_imported_jobs_preserve_cron_behaviour(horae: Horae, file: Path) -> None:
    result = horae(
        "crontab", "import", str(file), "--tz", "Europe/Berlin", "--team", "ops", "--user", "root", exit_code=1
    )
    assert json.loads(result.stdout)["summary"]["created"] == 2
    backup = json.loads(horae("job", "show", "backup").stdout)
    assert backup["target"]["argv"] == ["/bin/bash", "-c", "/opt/backup.sh --full"]
    assert (backup["target"]["env"], backup["target"]["cwd"]) == ({"HOME": "/srv"}, "/srv")
    assert (backup["schedule"], backup["tz"], backup["team"]) == ("0 2 * * *", "Europe/Berlin", "ops")
    assert (backup["timeout_s"], backup["max_retries"], backup["overlap_policy"]) == (366 * 86_400, 0, "allow")
    assert backup["labels"] == {"source": "crontab", "user": "root"}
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
    [backup, reboot, date, never] = json.loads(CliRunner().invoke(main, [*arguments, "-o", "json"]).stdout)["items"]
    assert (backup["line"], backup["description"]) == (5, "at 02:00 every day, Europe/Berlin")
    assert len(backup["next"]) == 2
    assert (reboot["job"], never["next"], date["refusals"]) == (None, [], [])


def test_yaml_output_can_be_applied(horae: Horae, file: Path) -> None:
    text = horae("crontab", "import", str(file), "--tz", "UTC", "-o", "yaml", exit_code=1).stdout
    assert [document["name"] for document in yaml.safe_load_all(text)] == ["backup", "date"]
    assert f"# {file}:5: 0 2 * * *  /opt/backup.sh --full\n# note: MAILTO" in text
    assert json.loads(horae("job", "list").stdout)["items"] == []
    assert json.loads(horae("job", "apply", "-f", "-", input=text).stdout)["summary"]["created"] == 2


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


def test_system_crontab_user_becomes_a_label(horae: Horae) -> None:
    result = horae("crontab", "import", "-", "--system", "--tz", "UTC", "-o", "table", input="5 4 * * * www-data /x\n")
    assert "not as www-data" in result.stdout
    assert json.loads(horae("job", "show", "x").stdout)["labels"]["user"] == "www-data"


def test_notify_url_is_set_on_imported_jobs(horae: Horae) -> None:
    url = "http://127.0.0.1:9/x"
    horae("crontab", "import", "-", "--tz", "UTC", "--notify-url", url, input="RANDOM_DELAY=\n5 4 * * * /x\n")
    assert json.loads(horae("job", "show", "x").stdout)["notify"]["url"] == url


def test_empty_crontab_and_invalid_random_delay_are_reported(horae: Horae) -> None:
    assert "Nothing to import" in horae("crontab", "import", "-", "--tz", "UTC", input="# none\n").stderr
    broken = "RANDOM_DELAY=soon\n@daily x\n"
    assert "minutes" in horae("crontab", "import", "-", "--tz", "UTC", input=broken, exit_code=1).stderr
