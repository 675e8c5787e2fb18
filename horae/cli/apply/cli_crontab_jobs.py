"""From the entries of a crontab to jobs that do what cron did."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from horae.cli.apply.cli_crontab_names import name_of, unique_names
from horae.cli.apply.crontab_parser import Entry
from horae.cli.apply.importer import Imported
from node.interface.job_limits import TIMEOUT_S_MAX

SHELL_DEFAULT = "/bin/sh"
NOT_FOR_COMMANDS = frozenset({"CRON_TZ", "MAILTO", "MAILFROM", "SHELL", "RANDOM_DELAY", "CONTENT_TYPE"})
"""Settings of cron's own, that a command does not need to see."""
REMARKS = {
    "MAILTO": "nobody is mailed: the output is the run's log, and --notify-url tells of failures",
    "TZ": "it is for the commands; the schedule goes by --tz or CRON_TZ",
    "CONTENT_TYPE": "it is for mails, and none are sent",
    "MAILFROM": "it is for mails, and none are sent",
    "START_HOURS_RANGE": "it is anacron's, and not heeded",
}
"""What is said of a setting that does not do here what it did there."""


def jobs_of(
    entries: Sequence[tuple[str, Entry]],
    *,
    tz: str | None,
    team: str | None,
    user: str | None,
    notify_url: str | None,
) -> list[Imported]:
    """One for each entry of a file, in order. `tz` counts where the crontab itself names none."""
    names = unique_names([name_of(entry.command) for _, entry in entries])
    return [
        _imported(file, entry, name, tz=tz, team=team, user=entry.user or user, notify_url=notify_url)
        for (file, entry), name in zip(entries, names, strict=True)
    ]


def _imported(
    file: str,
    entry: Entry,
    name: str,
    *,
    tz: str | None,
    team: str | None,
    user: str | None,
    notify_url: str | None,
) -> Imported:
    if entry.fault is not None:
        return Imported(file=file, line=entry.line, source=entry.text, refusals=[entry.fault])
    notes = [f"{name}: {remark}" for name, remark in REMARKS.items() if entry.environment.get(name)]
    refusals = []
    zone = entry.environment.get("CRON_TZ") or tz
    body: dict[str, Any] = {"name": name}
    if team is not None:
        body["team"] = team
    body |= {"schedule": entry.schedule, "tz": zone, "target": _target(entry), "timeout_s": TIMEOUT_S_MAX}
    # cron kills nothing and does not retry failures.
    body["max_retries"] = 0
    delay = entry.environment.get("RANDOM_DELAY", "")
    if delay:
        if delay.isascii() and delay.isdigit():
            body["jitter_s"] = int(delay) * 60
            notes.append(f"RANDOM_DELAY is jitter_s {int(delay) * 60}: drawn once for the job, not each day anew")
        else:
            refusals.append(f"RANDOM_DELAY {delay!r} is not a number of minutes")
    body["labels"] = {"source": "crontab"} | ({} if user is None else {"user": user})
    if user is not None:
        notes.append(f"runs as the user of the node, not as {user}")
    if "HOME" not in entry.environment:
        notes.append("runs in /, not in a home folder: HOME=/some/folder in the crontab sets both")
    if notify_url is not None:
        body["notify"] = {"url": notify_url}
    return Imported(file=file, line=entry.line, source=entry.text, body=body, notes=notes, refusals=refusals)


def _target(entry: Entry) -> dict[str, Any]:
    shell = entry.environment.get("SHELL") or SHELL_DEFAULT
    target: dict[str, Any] = {"type": "command", "argv": [shell, "-c", entry.command]}
    environment = {name: value for name, value in entry.environment.items() if name not in NOT_FOR_COMMANDS}
    if environment:
        target["env"] = environment
    if "HOME" in environment:
        target["cwd"] = environment["HOME"]
    return target
