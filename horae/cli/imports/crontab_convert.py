"""Conversion of crontab entries to jobs that behave as under Debian's cron."""

import re
from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Any

from executor.base.credentials import without_credentials
from executor.base.secret_refs import escape_references, has_reference
from horae.cli.imports.crontab_names import job_names, main_program
from horae.cli.imports.crontab_parser import Entry, read_crontab
from horae.cli.imports.crontab_users import is_not_a_user, may_be_user, starts_with_user
from horae.cli.imports.entry import Imported
from horae.cli.imports.merge import digest
from horae.cli.imports.shell_variables import inherited_variable_notes
from node.cron.syntax.errors import InvalidSchedule
from node.cron.syntax.steps import is_wildcard, replace_oversized_steps
from node.cron.validate import validate_expression
from node.interface.placeholders import PLACEHOLDER
from statemachine.model.job_spec import TIMEOUT_S_MAX, Notify

SHELL_DEFAULT = "/bin/sh"
PATH_DEFAULT = "/usr/bin:/bin"
COMMAND_VARIABLE = "CRON_COMMAND"
LIKE_CRON = {"timeout_s": TIMEOUT_S_MAX, "max_retries": 0, "delivery": "at_most_once"}
"""Cron has no timeout, and never runs a tick twice."""
VARIABLE_NOTES = {
    "TZ": "affects only the command; the schedule uses --tz or CRON_TZ",
    "CRON_TZ": "sets the time zone of the schedule, as in cronie; Debian's cron ignores it",
    "RANDOM_DELAY": "becomes jitter_s, a fixed random delay per job; Debian's cron ignores it",
    "MAILFROM": "does not set the sender; the nodes' --smtp-url does",
    "CONTENT_TYPE": "does not apply to Horae's mail",
    "CONTENT_TRANSFER_ENCODING": "does not apply to Horae's mail",
    "MLS_LEVEL": "does not set the command's SELinux level",
    "LOGNAME": "ignored, as in cron",
}
LINE_NOTES = {
    r"\brun-parts\b": "run-parts runs the scripts that are in the directory on the node at the time of the run",
    r"-[xe] /usr/sbin/anacron\b": "does nothing on a node that has anacron, as in cron; anacron is not imported",
    r"\\\\": r"\\ is read as one backslash before the first %, as in Debian's cron; cronie keeps both",
}
"""Notes for lines that match a pattern."""
SCHEDULE_NOTES = {
    r"#": "# selects the nth weekday of the month; cron ignores it and runs every week",
    r"(?i)-(?:sun|0)\b": "a range that ends on Sunday includes it; Debian's cron reads such a range as empty",
}
SANDBOX_NOTE = (
    "the shipped systemd unit hides /home and /root, and makes /var/log and most other directories read-only; "
    "for the same access as under cron, see docs/how-to/migrate-from-crontab.md#systemd-sandbox"
)
SANDBOX_NOTES = {
    r"(?:/home|/root|/run/user)\b|~/|\$\{?HOME\b": "uses a home directory, which the systemd unit hides (ProtectHome)",
    r">\s*[\"']?/(?!dev/|tmp/|var/tmp/|home/|root/)|/var/log\b": (
        "uses a directory such as /var/log, which the systemd unit makes read-only (ProtectSystem)"
    ),
    r"(?<![\w/])(?:/var)?/tmp\b": "uses a temporary directory, which the systemd unit does not share with the host",
    r"\b(?:sudo|su|sendmail)\s": "needs a setuid program, which the systemd unit disables (NoNewPrivileges)",
}
"""Notes on deploy/horae.service, for commands that match a pattern."""
_EXTRA_FIELD = re.compile(r"[\d*?][\d*/,#L-]*|L|(?i:(?:(?:sun|mon|tue|wed|thu|fri|sat)(?:#\d|L|/\d)?(?:[,-](?!$)|$))+)")


@dataclass(frozen=True, kw_only=True, slots=True)
class Crontab:
    """A crontab and its origin. `user` owns it, unless `is_system` says that each entry names its user.

    `is_system` is None if nothing says which kind of crontab it is. It is then read as a user's.
    """

    file: str
    text: str
    source: str
    is_system: bool | None = None
    user: str | None = None
    update_error: str | None = None


def convert_crontab(crontab: Crontab, settings: Mapping[str, Any]) -> list[Imported]:
    """Convert each entry of a crontab. `settings` are the job fields that the command's options set."""
    entries = list(read_crontab(crontab.text, is_system=bool(crontab.is_system)))
    users = _misread_users(entries, crontab)
    # A viewer can read names and keys, and could test guesses of a password against a digest that covers it.
    identities = _identities([_masked(entry) for entry in entries])
    converted = []
    for entry, (name, keys), (_, former_keys) in zip(entries, identities, _identities(entries), strict=True):
        item = Imported(file=crontab.file, line=entry.line, text=entry.text, source=crontab.source, key="")
        converted.append(item)
        if entry.error is not None:
            item.errors.append(entry.error)
            continue
        item.key, *aliases = keys
        item.former_keys = former_keys
        # If the source is shared, only the same command suggests that two entries are related.
        item.aliases, item.update_error = aliases[:2] if crontab.update_error else aliases, crontab.update_error
        item.errors += _errors(entry, crontab, users)
        item.body = _job(entry, name, entry.user or crontab.user, settings)
        item.notes += _notes(entry, crontab, item.body)
    return converted


def _masked(entry: Entry) -> Entry:
    return replace(
        entry,
        command=without_credentials(entry.command, PLACEHOLDER),
        stdin=without_credentials(entry.stdin, PLACEHOLDER),
        environment={name: without_credentials(text, PLACEHOLDER, name) for name, text in entry.environment.items()},
    )


def _identities(entries: Sequence[Entry]) -> Iterator[tuple[str, list[str]]]:
    """Yield the job name and the keys of each entry."""
    seen: Counter[str] = Counter()
    for entry, name in zip(entries, job_names([entry.command for entry in entries]), strict=True):
        key, *aliases = _keys(entry, name)
        if entry.error is None:
            seen[key] += 1  # Cron runs identical lines once each.
        yield name, [key if seen[key] <= 1 else f"{key}-{seen[key]}", *aliases]


def _keys(entry: Entry, name: str) -> list[str]:
    """Return keys that recognise an entry: unchanged, or with other variables, schedule, arguments, or all of these."""
    program, work = main_program(entry.command), [entry.user, entry.command, entry.stdin]
    same_program = [entry.schedule, program.directory, program.path, program.subject]
    same_name = [name, program.directory, program.path]
    parts = ([entry.schedule, work, entry.environment], [entry.schedule, work], work, same_program, same_name)
    return [digest(part) for part in parts]


def _misread_users(entries: Sequence[Entry], crontab: Crontab) -> set[str]:
    """Return the first words of commands that are probably users. One such line makes the others suspect."""
    if crontab.is_system is not None:
        return set()
    commands = [entry.command for entry in entries if entry.error is None and may_be_user(entry.command)]
    is_system = any(starts_with_user(command) or command.split()[0] == crontab.user for command in commands)
    return {command.split()[0] for command in commands if is_system}


def _errors(entry: Entry, crontab: Crontab, users: Container[str]) -> Iterator[str]:
    first = entry.command.split()[0]
    if entry.schedule.lower() == "@reboot":
        yield "@reboot is not supported, because a cluster does not boot; keep the line in cron, or use a systemd unit"
    if any("\ufffd" in text for text in (entry.text, *entry.environment, *entry.environment.values())):
        yield "the line or a variable above it is not valid UTF-8; convert the file with iconv"
    if first.startswith("-"):
        yield "options before the command are not supported; remove them"
    if extra := list(takewhile(_EXTRA_FIELD.fullmatch, f"{entry.user or ''} {entry.command}".split()[:2])):
        try:
            validate_expression(" ".join([entry.schedule, *extra]))
        except InvalidSchedule as error:
            yield f"the schedule has more than five fields: {error.message}"
    elif first in users:
        yield f"{first} looks like a user; pass --system for a crontab with a user column, or --no-system to run it"
    elif entry.user not in (None, crontab.user) and is_not_a_user(entry.user or ""):
        yield (
            f"{entry.user} looks like a command, but a system crontab needs a user before it; "
            f"pass --no-system for a crontab without a user column, or --user {entry.user} if it is a user"
        )
    if not re.fullmatch(r"[0-9]{0,9}", entry.environment.get("RANDOM_DELAY", "")):
        yield "RANDOM_DELAY must be a number of minutes"


def _job(entry: Entry, name: str, user: str | None, settings: Mapping[str, Any]) -> dict[str, Any]:
    variables = entry.environment
    job = {"name": name, **_schedule(entry.schedule), **settings, "target": _target(entry, user), **LIKE_CRON}
    job["labels"] = {"source": "crontab"}
    if variables.get("CRON_TZ"):
        job["tz"] = variables["CRON_TZ"]
    if re.fullmatch(r"[0-9]{1,9}", variables.get("RANDOM_DELAY", "")):
        job["jitter_s"] = int(variables["RANDOM_DELAY"]) * 60
    if addresses := [address for address in _recipients(entry) if "@" in address]:
        events = [*(Notify().on if "notify" in job else ()), "output"]
        job["notify"] = job.get("notify", {}) | {"to": addresses, "on": events}
    return job


def _schedule(text: str) -> dict[str, str]:
    """Return the job fields for a schedule. Steps such as `*/60`, which Horae rejects, are replaced."""
    exact = text if text.startswith("@") else replace_oversized_steps(text.split(" ")) or text
    was_wildcard = is_wildcard(text) and not is_wildcard(exact)
    return {"schedule": exact} | ({"dst_gap": "skip", "dst_fold": "both"} if was_wildcard else {})


def _recipients(entry: Entry) -> list[str]:
    return list(dict.fromkeys(entry.environment.get("MAILTO", "").replace(",", " ").split()))


def _target(entry: Entry, user: str | None) -> dict[str, Any]:
    variables = {"PATH": PATH_DEFAULT} | {name: text for name, text in entry.environment.items() if name != "LOGNAME"}
    command = entry.command
    if has_reference(command):  # It is a shell expansion here, but `argv` rejects it and has no escape.
        variables[COMMAND_VARIABLE], command = command, f'eval "${COMMAND_VARIABLE}"'
    target = {
        "type": "command",
        "argv": [variables.get("SHELL") or SHELL_DEFAULT, "-c", command],
        "env": {name: escape_references(text) for name, text in variables.items()},
        "stdin": escape_references(entry.stdin),
        "user": user,
        "allow_daemons": True,
    }
    return {name: value for name, value in target.items() if value}


def _notes(entry: Entry, crontab: Crontab, job: Mapping[str, Any]) -> Iterator[str]:
    variables = entry.environment
    if not job.get("run_on") and not job.get("all_nodes"):
        yield "runs on any one node that allows commands; pass --run-on NAME=VALUE to choose the machine"
    user = job["target"].get("user")
    yield f"needs a node with --allow-users {user}" if user else "runs as the node's user; pass --user to change that"
    if crontab.is_system is None and may_be_user(entry.command):
        yield f"{entry.command.split()[0]} is not a program on this machine; if it is a user, pass --system"
    yield from inherited_variable_notes(entry.command, variables)
    yield SANDBOX_NOTE
    yield from _matching(SANDBOX_NOTES, f"{entry.command} {variables.get('PATH', '')}")
    yield from (f"{name}: {note}" for name, note in VARIABLE_NOTES.items() if variables.get(name))
    for name in sorted(entry.trimmed):
        yield f"{name}: trailing blanks or inner quotes were removed, as in Debian's cron; cronie keeps them"
    yield from _matching(LINE_NOTES, entry.text)
    yield from _matching(SCHEDULE_NOTES, entry.schedule)
    if job["schedule"] != entry.schedule:
        yield f"{entry.schedule} has a step that exceeds its range, so it means {job['schedule']}"
    if "MAILTO" not in variables:
        yield "output goes to the run log and is not mailed; set MAILTO to an e-mail address to receive it"
    if "to" in job.get("notify", {}):
        yield "MAILTO: the nodes need --smtp-url to send mail"
    if local := [address for address in _recipients(entry) if "@" not in address]:
        yield f"MAILTO: no mail is sent to {', '.join(local)}; use an address with a domain"
    if entry.stdin:
        yield r"the text after % is standard input, as in cron; write \% for a percent sign"
    if any(map(has_reference, (entry.command, entry.stdin, *variables.values()))):
        yield "${secret:…} stays literal text, as in cron; edit the job to use a secret"
    if "\r\n" in crontab.text:
        yield "carriage returns were removed from the ends of the lines; cron passes them to the shell"
    if not crontab.text.endswith("\n"):
        yield "the last line has no line break, which can make cron ignore it or the whole file"


def _matching(notes: Mapping[str, str], text: str) -> Sequence[str]:
    return [note for pattern, note in notes.items() if re.search(pattern, text)]
