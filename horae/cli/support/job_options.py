"""The options of `horae job create`, and the body that they make."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from typing import IO, Any, TypeVar

import click

from horae.cli.support.options import parse_tags

TARGET_OPTIONS = (
    click.option("--url", help="Call this URL."),
    click.option("--image", help="Run a container of this image."),
    click.option(
        "--command",
        help="Run this program on a node, or with --image in the container: words as a shell would split them; "
        "nothing else of a shell happens.",
    ),
    click.option("--noop", is_flag=True, help="Do nothing, successfully."),
    click.option("--method", help="With --url. [default: POST]"),
    click.option("--header", multiple=True, help="With --url: 'Name: value'; may be repeated."),
    click.option("--follow-redirects", is_flag=True, help="With --url: follow up to 5; secrets stay with its host."),
    click.option(
        "--signing-secret-file",
        type=click.File("r"),
        help="With --url: sign requests (Standard Webhooks) with the secret in this file; - reads standard input.",
    ),
    click.option("--heartbeat", type=float, help="With --url: how long it may go unheard after it answered 202."),
    click.option("--entrypoint", help="With --image: what --command follows, instead of what the image says."),
    click.option("--env", multiple=True, help="With --image or --command: NAME=VALUE; may be repeated."),
    click.option("--memory-mb", type=int, help="With --image or --command: how much it may use, in MiB."),
    click.option("--cpu", type=float, help="With --image: processors that it may keep busy, such as 0.5."),
    click.option("--pull", help="With --image: missing, always or never. [default: missing]"),
    click.option("--network", help="With --image: none, bridge, host or a network's name."),
    click.option("--cwd", help="With --command: the folder to run in. [default: /]"),
    click.option("--cpu-s", type=int, help="With --command: seconds of processor time that it may use."),
    click.option("--open-files", type=int, help="With --command: files that it may have open at once."),
)
_BELONGS = {
    "http": ("method", "header", "follow_redirects", "signing_secret_file", "heartbeat"),
    "container": ("entrypoint", "env", "memory_mb", "cpu", "pull", "network"),
    "command": ("env", "memory_mb", "cwd", "cpu_s", "open_files"),
    "noop": (),
}
_OWNERS = {
    "method": "--url",
    "header": "--url",
    "follow_redirects": "--url",
    "signing_secret_file": "--url",
    "heartbeat": "--url",
    "env": "--image or --command",
    "memory_mb": "--image or --command",
    "cpu": "--image",
    "entrypoint": "--image",
    "pull": "--image",
    "network": "--image",
    "cwd": "--command without --image",
    "cpu_s": "--command without --image",
    "open_files": "--command without --image",
}


def build_target(given: dict[str, Any]) -> dict[str, Any]:
    """The target of POST /v1/jobs. Checks what only the command line can get wrong; the server judges the rest."""
    kind = _kind(given)
    for name, owner in _OWNERS.items():
        if name in given and name not in _BELONGS[kind]:
            raise click.UsageError(f"--{name.replace('_', '-')} belongs to {owner}.")
    target = {name: given[name] for name in _BELONGS[kind] if name in given}
    if "env" in target:
        target["env"] = dict(map(_variable, target["env"]))
    if "entrypoint" in target:
        target["entrypoint"] = _words("--entrypoint", target["entrypoint"])
    if "method" in target:
        target["method"] = target["method"].upper()
    if "signing_secret_file" in target:
        target["signing_secret"] = target.pop("signing_secret_file").read().strip()
    if "heartbeat" in target:
        target["heartbeat_s"] = target.pop("heartbeat")
    if "header" in target:
        target["headers"] = dict(map(_header, target.pop("header")))
    return {"type": kind, **_what(kind, given), **target}


def _kind(given: dict[str, Any]) -> str:
    kinds = {"url": "http", "image": "container", "command": "command", "noop": "noop"}
    chosen = [kind for name, kind in kinds.items() if name in given]
    if chosen == ["container", "command"]:
        return "container"
    if len(chosen) != 1:
        raise click.UsageError("Say what to run: one of --url, --image, --command and --noop.")
    return chosen[0]


def _what(kind: str, given: dict[str, Any]) -> dict[str, Any]:
    match kind:
        case "http":
            return {"url": given["url"]}
        case "container":
            return {"image": given["image"]} | (
                {"command": _words("--command", given["command"])} if "command" in given else {}
            )
        case "command":
            return {"argv": _words("--command", given["command"])}
        case _:
            return {}


def _words(option: str, text: str) -> Sequence[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise click.UsageError(f"{option}: cannot be split into words: {error}.") from None


def _variable(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise click.UsageError(f"--env {text!r}: write it as NAME=VALUE.")
    return name, value


def _header(text: str) -> tuple[str, str]:
    name, colon, value = text.partition(":")
    if not colon or not name.strip():
        raise click.UsageError(f"--header {text!r}: write it as 'Name: value'.")
    return name.strip(), value.strip()


Command = TypeVar("Command", bound=Callable[..., Any])

_OPTIONS = (
    click.option("-f", "--file", type=click.File("rb"), help="The body as JSON; - reads standard input."),
    click.option("--name", help="Unique in its team."),
    click.option("--team", help="Whose job it is. [default: default]"),
    click.option("--schedule", multiple=True, help="A cron expression, @daily, @every 90s, …; may be repeated."),
    click.option("--run-at", help="Run once, then: 2030-01-01T09:00:00 (read in --tz), or with an offset."),
    click.option("--tz", help="An IANA time zone, such as Europe/Berlin. @every and times with an offset need none."),
    *TARGET_OPTIONS,
    click.option("--args", help="JSON that is handed to the target."),
    click.option("--timeout", type=float, help="Seconds until an attempt is killed and has failed. [default: 60]"),
    click.option("--max-retries", type=int, help="Retries after a failure or timeout. [default: 3; at_most_once: 0]"),
    click.option(
        "--delivery",
        help="at_least_once repeats an attempt whose node is lost; at_most_once does not. [default: at_least_once]",
    ),
    click.option("--priority", help="Order within the team: 0 to 9 (9 first), or low, normal, high. [default: 5]"),
    click.option("--run-on", multiple=True, metavar="TAG=VALUE", help="Only on nodes with this tag; may be repeated."),
    click.option(
        "--overlap-policy",
        help="When the run before is not over: allow, skip, queue_one, queue_all or replace. [default: allow]",
    ),
    click.option("--max-concurrent", type=int, help="Runs that may be active at once. [default: see --overlap-policy]"),
    click.option("--start-deadline", type=float, help="Seconds in which a run must begin. [default: any]"),
    click.option("--run-timeout", type=float, help="Seconds for a run with all its retries. [default: any]"),
    click.option("--misfire-policy", help="For ticks missed in an outage: skip, run_once or catch_up."),
    click.option("--notify-url", help="Tell this URL what becomes of the runs (docs/notifications.md)."),
    click.option(
        "--notify-on",
        multiple=True,
        help="With --notify-url: dead, failed, recovered, late or skipped; may be repeated. [default: dead, recovered]",
    ),
    click.option(
        "--notify-secret-file",
        type=click.File("r"),
        help="With --notify-url: sign what is told (Standard Webhooks) with the secret in this file.",
    ),
    click.option("--pause-on-failure", type=int, help="Pause it after so many dead runs in a row. [default: never]"),
    click.option("--after-completion", help="When its last run is over: keep the job, or delete it. [default: keep]"),
    click.option("--keep-runs", type=int, help="Runs that stay in the history at most. [default: as the team says]"),
    click.option("--keep-days", type=float, help="Days that runs stay in it. [default: as team or cluster say]"),
    click.option("--misfire-window", type=float, help="Seconds; missed ticks that are older never run."),
    click.option("--exclude-calendar", multiple=True, help="A calendar on whose days no tick runs; may be repeated."),
    click.option("--max-runs", type=int, help="Stop after this many ticks have executed. [default: no limit]"),
)
_SAME_NAME = (
    *("name", "team", "run_at", "tz", "max_retries", "delivery"),
    *("overlap_policy", "max_concurrent", "misfire_policy", "max_runs"),
    *("pause_on_failure", "after_completion", "keep_runs", "keep_days"),
)


def draft_options(command: Command) -> Command:
    """Give a command all options of a job's draft."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def build_draft(options: dict[str, Any]) -> dict[str, Any]:
    """The body of POST /v1/jobs. Checks what only the command line can get wrong; the server judges the rest."""
    file = options.pop("file")
    given = {name: value for name, value in options.items() if value is not None and value is not False and value != ()}
    if file is None:
        return _from_options(given)
    if given:
        names = ", ".join("--" + name.replace("_", "-") for name in given)
        raise click.UsageError(f"-f holds the whole job; leave out {names}.")
    return _from_file(file)


def _from_file(file: IO[bytes]) -> dict[str, Any]:
    body = parse_json("-f", file.read())
    if not isinstance(body, dict):
        raise click.UsageError("-f: a JSON object is expected, with the fields of POST /v1/jobs.")
    return body


def _from_options(given: dict[str, Any]) -> dict[str, Any]:
    if "name" not in given:
        raise click.UsageError("Say what the job is called with --name (or give it whole with -f).")
    if ("schedule" in given) == ("run_at" in given):
        raise click.UsageError("Give either --schedule or --run-at.")
    draft = {name: given[name] for name in _SAME_NAME if name in given}
    draft["target"] = build_target(given)
    if "schedule" in given:
        draft["schedule"] = given["schedule"][0] if len(given["schedule"]) == 1 else list(given["schedule"])
    if "run_on" in given:
        draft["run_on"] = parse_tags("--run-on", given["run_on"])
    if "args" in given:
        draft["args"] = parse_json("--args", given["args"])
    if "timeout" in given:
        draft["timeout_s"] = given["timeout"]
    for name in ("misfire_window", "start_deadline", "run_timeout"):
        if name in given:
            draft[f"{name}_s"] = given[name]
    if "exclude_calendar" in given:
        draft["exclude_calendars"] = list(given["exclude_calendar"])
    if "priority" in given:
        draft["priority"] = int(given["priority"]) if given["priority"].isdecimal() else given["priority"]
    notify = _notify(given)
    if notify is not None:
        draft["notify"] = notify
    return draft


def _notify(given: dict[str, Any]) -> dict[str, Any] | None:
    if "notify_url" not in given:
        for name in ("notify_on", "notify_secret_file"):
            if name in given:
                raise click.UsageError(f"--{name.replace('_', '-')} belongs to --notify-url.")
        return None
    notify: dict[str, Any] = {"url": given["notify_url"]}
    if "notify_on" in given:
        notify["on"] = given["notify_on"]
    if "notify_secret_file" in given:
        notify["signing_secret"] = given["notify_secret_file"].read().strip()
    return notify


def parse_json(option: str, text: str | bytes) -> Any:
    """JSON from the command line. Raises UsageError naming the option."""
    import msgspec

    try:
        return msgspec.json.decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise click.UsageError(f"{option}: this is not JSON: {error}") from None
