"""Compare imported jobs with Debian's cron, which runs in private namespaces with a fake clock."""

import asyncio
import datetime
import json
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner

from executor.process.allow_list import parse_users
from executor.registry import build_executors
from horae.cli.main import main
from node.cron.schedule import ScheduleSpec, compile_schedule
from tests.support.cluster.conditions import RARE_SCHEDULE
from tests.support.examples import run_manifest
from tests.support.executor.commands import owner
from tests.support.horae.debian_cron import needs_cron, run_cron

pytestmark = needs_cron

PROBE = r"""#!/bin/sh
# Record how this process was started, in a folder named after the last word of its arguments that is an ID.
out="$(dirname "$0")/out/$(echo "$*" | grep -o 'case[0-9][0-9]*' | tail -n 1)"
mkdir "$out.tmp" && cd "$out.tmp" || exit
printf '%s\0' "$@" > arguments
cat /proc/$$/environ > environment
cat > stdin
echo "$OLDPWD" > directory
id > user
mv "$out.tmp" "$out"
"""
CRONTAB = r"""
0 0 * * * root   PROBE case1 "$HOME" ~ 'a  b' # comment
0 0 * * * daemon PROBE case2 $(date -d @0 +\%Y)
0 0 * * * daemon PROBE case3%one%%three \% \x \\ \\%end\
0 0 * * * daemon PROBE case4%terminated%
0 0 * * * daemon PROBE case5%
0 0 * * * root   test -x /nonexistent/anacron || { cd / && run-parts --report -a case6 FOLDER/parts; }
PLAIN = a  b # not a comment
DOUBLE=" padded "
SINGLE=' it is "quoted" '
INNER=a"b"'c'
NESTED="'a b'"
EMPTY=""
"QUOTED_NAME"=1
UNEXPANDED=$HOME/~/%\%
REFERENCE=${secret:name} $${secret:name} ${secrets
LOGNAME=someone
MAILTO=""
HOME=FOLDER
PATH=/bin:/usr/bin:/opt/bin
0 0 * * * daemon PROBE case7%${secret:name}
SHELL=/bin/bash
0 0 * * * daemon read secret <<<abc; PROBE case8 ${secret:1} {a,b}
SHELL=PROBE
	0	0 * * *	daemon	case9  a\%b \\ \\\% \n \\\\ "é"TRAILING
0 0 * * * daemon case10 \\%input
"""
NOT_COMPARED = ("HORAE_", "USER=", "LANG=", "CRON_COMMAND=", "_=", "SHLVL=")
"""Variables that only Horae sets, and those in which bash records how it started a program."""
DAY_RULES = [
    "0 0 13 * 5",
    "0 0 */2 * 5",
    "0 0 1-31/2 * 5",
    "0 0 *,13 * 5",
    "0 0 13,* * 5",
    "0 0 13 * */2",
    "0 0 13 * 0-7",
    "0 0 * sep-oct 7",
    "@weekly",
]


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder that other users can write to, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for path in (folder, folder / "out", folder / "parts"):
            path.mkdir(exist_ok=True)
            path.chmod(0o777)
        for path in (folder / "probe", folder / "parts/probe"):
            path.write_text(PROBE.replace('$(dirname "$0")', name))
            path.chmod(0o755)
        yield folder


def imported(crontab: str) -> list[dict[str, Any]]:
    arguments = ["crontab", "import", "-", "--system", "--tz", "UTC", "-o", "yaml"]
    result = CliRunner().invoke(main, arguments, input=crontab)
    assert result.exit_code == 0, result.output
    return list(yaml.safe_load_all(result.stdout))


def take_records(folder: Path) -> dict[str, Any]:
    records: dict[str, Any] = {}
    for case in sorted((folder / "out").iterdir()):
        record: dict[str, Any] = {file.name: file.read_text() for file in case.iterdir()}
        variables = record["environment"].split("\0")
        record["environment"] = sorted(text for text in variables if not text.startswith(NOT_COMPARED))
        records[case.name] = record
        shutil.rmtree(case)
    return records


@pytest.mark.slow
async def test_commands_start_as_under_cron(folder: Path, tmp_path: Path) -> None:
    crontab = CRONTAB.replace("PROBE", f"{folder}/probe").replace("FOLDER", str(folder)).replace("TRAILING", " \t")
    jobs = await asyncio.to_thread(imported, crontab)
    run_cron(crontab, datetime.date(2030, 9, 13))
    expected = take_records(folder)
    assert len(expected) == len(jobs)
    (manifest := tmp_path / "jobs.json").write_text(json.dumps([job | {"schedule": RARE_SCHEDULE} for job in jobs]))
    executors = build_executors(allow_commands=True, users=parse_users("root,daemon"), owner=owner(tmp_path))
    for run in await run_manifest(manifest, executors=executors):
        run.assert_succeeded()
    records = take_records(folder)
    for case, record in expected.items():
        assert records[case] == record, case


@pytest.mark.long
@pytest.mark.parametrize("date", ["2030-09-13", "2030-09-20", "2030-10-13", "2030-11-13"])
def test_day_fields_match_as_in_cron(folder: Path, date: str) -> None:
    crontab = "".join(f"{rule} root touch {folder}/out/{number}\n" for number, rule in enumerate(DAY_RULES))
    midnight_ms = int(datetime.datetime.fromisoformat(f"{date}T00:00Z").timestamp()) * 1000
    run_cron(crontab, datetime.date.fromisoformat(date))
    schedules = [
        compile_schedule(ScheduleSpec(expressions=(job["schedule"],), tz="UTC"), "A") for job in imported(crontab)
    ]
    due = {rule for rule, one in zip(DAY_RULES, schedules, strict=True) if one.next(midnight_ms - 1) == midnight_ms}
    assert due == {DAY_RULES[int(file.name)] for file in (folder / "out").iterdir()} != set()
