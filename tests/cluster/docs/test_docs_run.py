"""Run the documentation's shell commands against a real node. ELSEWHERE lists the pages that other tests cover."""

import json
import re
import shutil
from datetime import UTC, datetime
from itertools import product
from pathlib import Path

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support.alerts import mail_server
from tests.support.cluster.conditions import until
from tests.support.cluster.docs_shell import run
from tests.support.cluster.sink import Sink
from tests.support.manual import CURRENT, PROMISED, Manual
from tests.support.marks import long_cases
from tests.support.paths import ROOT

COMMANDS = re.compile(r"^ *(horae|curl) ", re.MULTILINE)
ELSEWHERE = {
    "docs/reference/api.md": "tests/cluster/docs/test_api_docs.py",
    "docs/tutorial.md": "tests/browser/test_tutorial.py",
    "docs/how-to/idempotent-targets.md": "tests/cluster/docs/test_docs_programs.py",
    "docs/how-to/migrate-from-celery-beat.md": "tests/horae/cli/imports/test_migration_docs.py",
    "docs/how-to/migrate-from-dkron.md": "tests/horae/cli/imports/test_migration_docs.py",
    "docs/how-to/migrate-from-kubernetes.md": "tests/horae/cli/imports/test_migration_docs.py",
    "docs/how-to/migrate-from-crontab.md": "tests/horae/cli/imports/test_migration_docs.py",
    "docs/how-to/sso.md": "tests/cluster/security/test_sign_on.py",
    "docs/runbooks/members.md": "tests/cluster/operations/test_members.py",
    "docs/runbooks/backup.md": "tests/cluster/operations/test_backup.py",
    "docs/runbooks/corruption.md": "tests/cluster/failures/test_corruption.py",
    "docs/runbooks/diagnose.md": "tests/cluster/operations/test_diagnose.py",
    "docs/runbooks/disk-space.md": "tests/cluster/operations/test_disk_space.py",
    "docs/runbooks/install.md": "tests/cluster/security/test_install_and_rotate.py",
    "docs/runbooks/pause.md": "tests/cluster/operations/test_pause.py",
    "docs/runbooks/recover.md": "tests/cluster/operations/test_recover.py",
    "docs/runbooks/restart.md": "tests/cluster/operations/test_restart.py",
    "docs/runbooks/reverse-proxy.md": "tests/browser/test_reverse_proxy.py",
    "docs/runbooks/rotate-keys.md": "tests/cluster/security/test_install_and_rotate.py",
    "docs/runbooks/upgrade.md": "tests/cluster/operations/test_upgrade.py",
    "docs/runbooks/clocks.md": "tests/cluster/failures/test_clock_jump.py",
    "docs/how-to/managing-jobs.md": "tests/horae/cli/job/",
    "docs/reference/schedules.md": "tests/node/cron/test_docs.py",
    "docs/concepts/chaos.md": "tests/chaos/: the commands take minutes",
    "docs/reference/cli.md": "tests/horae/cli/test_examples.py: the examples come from the help text",
}
SKIPPED_COMMANDS = ("horae dev", "horae serve", "make ", "pip install")
"""Blocks that install Horae or start nodes are skipped. The tutorial test covers those steps."""
EXAMPLE_SERVER = re.compile(r"https://\w+\.example(?=/)")
CALLBACK_PAGE = "docs/reference/http-targets.md"
CREATED = re.compile(r"job create --name ([\w-]+)")


def blocks_of(manual: Manual, page: str) -> list[str]:
    found = manual.blocks(page, "", "sh", "bash")
    return [text for text in found if COMMANDS.search(text) and not any(one in text for one in SKIPPED_COMMANDS)]


def pages_with_commands(manual: Manual) -> list[str]:
    return [page for page in manual.files("README.md", "docs/**/*.md") if blocks_of(manual, page)]


PAGES = pages_with_commands(CURRENT)
TESTED_PAGES = [page for page in PAGES if page not in ELSEWHERE]


def prepared(manual: Manual, page: str, folder: Path) -> str:
    """Create the files that a page assumes, and return the commands that create its jobs and runs."""
    if page == "docs/how-to/jobs-as-files.md":
        manifests = manual.blocks(page, "yaml")
        (folder / "jobs").mkdir()
        (folder / "jobs" / "billing.yaml").write_text("---\n".join(manifests))
    if page == "docs/how-to/applications.md":
        (folder / "app.py").write_text(manual.read("examples/fastapi/app.py"))
        return """python -c 'import app; app.tasks.sync(); app.set_or_move_reminder(7, "ada@example.com")'\n"""
    if page == "docs/how-to/calendars-and-backfills.md":
        day = f"{datetime.now(UTC).year + 1}1225"
        event = ["BEGIN:VEVENT", "UID:christmas", f"DTSTART;VALUE=DATE:{day}", "END:VEVENT"]
        (folder / "holidays.ics").write_text("\n".join(["BEGIN:VCALENDAR", "VERSION:2.0", *event, "END:VCALENDAR"]))
        return "horae job create --name payroll --schedule '0 9 25 * *' --tz UTC --noop\n"
    if page == "docs/runbooks/quarantine.md":
        return "horae job create --name stock-sync --schedule @daily --tz UTC --noop\n"
    if page == "docs/concepts/logs.md":
        return (
            "horae job create --name talks --schedule @daily --tz UTC --command 'echo hello' >&2\n"
            "run_id=$(horae job run talks -o yaml | awk '$1 == \"run_id:\" {print $2}')\n"
            "horae run logs -f $run_id >&2\n"
        )
    return ""


def script_of(manual: Manual, page: str, folder: Path) -> str:
    """Join a page's blocks into one script. Jobs are deleted first, because examples reuse names."""
    lines = ["set -euo pipefail", prepared(manual, page, folder)]
    for block in blocks_of(manual, page):
        for name, team in product(CREATED.findall(block), ("default", "billing")):
            lines.append(f'curl -o /dev/null -sS -X DELETE "$HORAE_URL/v1/jobs/{name}?team={team}"')
        lines.append(block)
    script = "\n".join(lines)
    for written, meant in (
        ("curl -s", "curl --fail-with-body -sS"),
        ("curl -X", "curl --fail-with-body -sS -X"),
        ("RUN_ID", "$run_id"),
        ("job logs JOB", "job logs talks"),
        ("BACKFILL_ID", "$(horae backfill list report -o yaml | awk '$2 == \"backfill_id:\" {print $3}')"),
        ("nightly-report … ", "nightly-report --schedule @daily --tz UTC --noop "),
        ("jobs/ --prune\n", "jobs/ --prune --yes\n"),  # Skip the confirmation prompt.
        ("horae secret set", "printf 'example value' | horae secret set"),
        ("/var/lib/horae", str(folder)),
        ("/srv", str(folder)),
        ("export HORAE_URL=", "shown_url="),
    ):
        script = re.sub(rf"(?<![\w-]){re.escape(written)}", lambda _, meant=meant: meant, script)
    return script


@pytest.mark.parametrize("manual", [CURRENT, *long_cases(PROMISED)], ids=str)
async def test_quick_start_runs_its_jobs(tmp_path: Path, sink: Sink, manual: Manual) -> None:
    script = EXAMPLE_SERVER.sub(sink.url, script_of(manual, "README.md", tmp_path))
    async with LocalCluster(tmp_path / "cluster", size=1) as cluster, Api(cluster.urls) as api:
        [url] = cluster.urls.values()
        assert "urn:horae:error" not in await run(script, tmp_path, url)
        await run("horae job run report --wait", tmp_path, url)
        assert [(request.path, json.loads(request.body)) for request in sink.requests] == [
            ("report", {"kind": "daily"})
        ]

        async def ticks() -> list[object]:
            return list((await api.call("GET", "/v1/jobs/hello/runs?state=succeeded"))["items"])

        await until("a tick of hello succeeds", ticks, 20)


@pytest.mark.long
@pytest.mark.parametrize("manual", [CURRENT, PROMISED], ids=str)
async def test_documented_commands_run(manual: Manual, tmp_path: Path, sink: Sink) -> None:
    """Run all pages on one node, so each must work on a cluster that already has jobs."""
    pages = [page for page in pages_with_commands(manual) if page not in (*ELSEWHERE, CALLBACK_PAGE)]

    async def unavailable(request: object) -> int:
        return 503

    sink.respond = unavailable  # A page cancels its backfill, which must not have finished by then.
    async with (
        mail_server() as mail,
        LocalCluster(tmp_path / "cluster", size=1, flags=["--allow-commands", "--smtp-url", mail.url]) as cluster,
    ):
        [url] = cluster.urls.values()
        for page in pages:
            folder = tmp_path / Path(page).stem
            folder.mkdir()
            shutil.copy(tmp_path / "cluster" / "secret", folder / "secret")
            output = await run(EXAMPLE_SERVER.sub(sink.url, script_of(manual, page, folder)), folder, url)
            assert "urn:horae:error" not in output, page
        assert ["ops@example.com"] in mail.recipients


@pytest.mark.long
@pytest.mark.parametrize("manual", [CURRENT, PROMISED], ids=str)
async def test_documented_async_completion_completes_the_attempt(tmp_path: Path, manual: Manual) -> None:
    """The node does not require tokens, so any completion token works."""
    sink = Sink()
    await sink.open()

    async def accept(request: object) -> int:
        return 202

    sink.respond, sink.headers = accept, {"Horae-Completion": "async"}
    try:
        async with LocalCluster(tmp_path / "cluster", size=1) as cluster:
            [url] = cluster.urls.values()
            await run(f"horae job create --name later --schedule @daily --tz UTC --url {sink.url}/", tmp_path, url)
            await run("horae job run later", tmp_path, url)
            await sink.wait_count(1, 20)
            [request] = sink.requests
            callback = f"http://127.0.0.1:1/v1/runs/{request.run_id} {request.headers['Horae-Callback-Urls']}"
            script = script_of(manual, CALLBACK_PAGE, tmp_path)
            output = await run(script, tmp_path, url, HORAE_CALLBACK_URLS=callback, HORAE_COMPLETION_TOKEN="x")
            assert '"succeeded"' in output
    finally:
        await sink.close()


def test_every_page_with_commands_is_covered() -> None:
    assert len(TESTED_PAGES) >= 9
    assert set(ELSEWHERE) <= {*PAGES}, "a listed page no longer has commands"
    for place in ELSEWHERE.values():
        assert (ROOT / place.partition(":")[0]).exists()
