"""The flags of `horae job create` and `update`, derived from the job spec, and the request body that they produce.

The spec is imported on first use, so that `horae job --help` loads nothing but click.
"""

import shlex
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import IO, Any, NamedTuple, get_args

import click
lazy import msgspec

from horae.cli.support.options import Duration, Number, parse_tags
from horae.cli.support.output import sanitize
from node.base.durations import unit_of
from node.base.text import UnreadableText, read_secret_text, read_text
lazy from horae.cli.support.manifests import read_manifests
lazy from horae.cli.support.manifests.files import FILE_BYTES_MAX
lazy from horae.cli.support.manifests.json_parser import read_json
lazy from horae.cli.support.manifests.values import InvalidSyntax, InvalidValues, job_shape
lazy from node.base.shell import ShellOperator, split_command, with_shell
lazy from statemachine.model.job_spec import EDITABLE_FIELDS, JobRequest
lazy from statemachine.model.targets import Target

Json = dict[str, Any]

TIMING_FLAGS = {"--schedule": "schedule", "--run-at": "run_at", "--run-in": "run_in"}
"""The flags of which a job needs exactly one, and their fields."""
_IRREGULAR_NAMES = {
    "exclude_calendars": "--exclude-calendar",
    "labels": "--label",
    "notify.signing_secret": "--notify-secret-file",
    "target.address": "--grpc",
    "target.argv": "--command",
    "target.cpu_s": "--cpu-s",
    "target.headers": "--header",
    "target.mounts": "--mount",
    "target.signing_secret": "--signing-secret-file",
    "target.verify_tls": "--no-verify-tls",
}
"""Flag names by job field. An unlisted field's flag is its name with dashes and without the `_s` suffix."""
_PARSERS: dict[str, Callable[[str, Any], Any]] = {
    "args": lambda flag, text: parse_json(flag, text),
    "priority": lambda flag, text: int(text) if text.isdecimal() else text,
    "run_on": parse_tags,
    "schedule": lambda flag, texts: texts[0] if len(texts) == 1 else list(texts),
    "target.headers": lambda flag, texts: dict(map(_parse_header, texts)),
    "target.job_template": lambda flag, file: _read_document(flag, file),
    "target.method": lambda flag, text: text.upper(),
}
"""Custom flag parsers by job field. An unlisted field is parsed according to its JSON type."""
_VALUES_HELP = {
    "notify.on": "Values: dead (a run failed permanently), failed (an attempt failed), late (a run has not started "
    "after --notify-late), output (an attempt wrote output), overdue (a run is unfinished after --notify-overdue), "
    "recovered (a run succeeded after a notified failure), skipped (a tick was skipped), unhealthy (the job stopped "
    "working). Example: --notify-on dead --notify-on late."
}
"""Help that replaces the plain list of a field's values."""
_COMMON = (
    "--name",
    "--schedule",
    "--tz",
    "--run-at",
    "--run-in",
    "--url",
    "--command",
    "--image",
    "--noop",
    "--args",
    "--timeout",
    "--max-retries",
    "--overlap-policy",
    "--notify-to",
    "--team",
    "--file",
    "--unset",
    "--dry-run",
)
"""The options that the help lists first, in this order, instead of in their sections."""
_SECTIONS = {
    "Schedule": (
        "schedule",
        "run_at",
        "run_in",
        "tz",
        "starts_at",
        "ends_at",
        "interval_",
        "jitter",
        "dst_",
        "exclude_",
        "misfire_",
        "max_runs",
    ),
    "Timeouts and retries": (
        "timeout",
        "run_timeout",
        "kill_",
        "lease",
        "delivery",
        "max_retries",
        "outage_retries",
        "backoff_",
        "pause_",
    ),
    "Concurrency and placement": (
        "priority",
        "overlap_",
        "max_concurrent",
        "group",
        "start_deadline",
        "run_on",
        "all_nodes",
    ),
    "Retention": ("after_completion", "keep_"),
}
"""Sections of the help, and the starts of the field names in each. Other fields are listed under "Job"."""


class Flag(NamedTuple):
    """The flag for the job field at `path`, which has the JSON Schema `schema`."""

    path: str
    schema: Json

    @property
    def name(self) -> str:
        regular = self.path.removeprefix("target.").removesuffix("_s").replace(".", "-").replace("_", "-")
        return _IRREGULAR_NAMES.get(self.path, f"--{regular}")

    @property
    def kind(self) -> str:
        """Return the field's JSON type, or `secret` (read from a file), `words` (split as a shell would) or `json`."""
        members = self.schema.get("anyOf", [self.schema])
        types = {member.get("type", "string") for member in members} - {"null"}
        if self.path.endswith("signing_secret"):
            return "secret"
        if self.path == "target.job_template":
            return "document"
        if any(map(_is_structured, members)):
            return "json"
        if "array" in types:
            return "words" if self.path.startswith("target.") and self.path != "target.mounts" else "array"
        return str(types.pop()) if len(types) == 1 else "string"

    @property
    def keys(self) -> list[str]:
        return self.path.split(".")

    def help(self, *, is_update: bool) -> str:
        parts = [self.schema["description"].replace("`", "")]
        if self.kind == "boolean" and self.schema.get("default"):
            return f"Do not {parts[0][0].lower()}{parts[0][1:]}"
        members = self.schema.get("anyOf", [self.schema.get("items", self.schema)])
        if self.path != "priority" and (choices := [value for member in members for value in member.get("enum", ())]):
            parts.append(_VALUES_HELP.get(self.path, f"Values: {', '.join(choices)}."))
        if self.kind in ("array", "object"):
            parts.append("Repeatable.")
        if self.kind == "json":
            parts.append("Given as JSON.")
        if self.kind in ("secret", "document"):
            parts.append("Read from this file, or from standard input with -.")
        if not is_update and (default := self.schema.get("default")):
            shown = ", ".join(default) if self.kind == "array" else f"{default:g}" if self.kind == "number" else default
            parts.append(f"[default: {shown}]")
        return " ".join(parts)

    def option(self, help_text: str, *, is_update: bool) -> click.Option:
        kind = self.kind
        if kind == "boolean":
            opposite = self.name.replace("--no-", "--") if self.schema.get("default") else f"--no-{self.name[2:]}"
            names = f"{self.name}/{opposite}" if is_update and "default" in self.schema else self.name
            return click.Option([names], is_flag=True, default=None, help=help_text)
        if unit := unit_of(self.path):
            duration = Duration(click.INT if kind == "integer" else None, unit=unit)
            return click.Option([self.name], type=duration, help=help_text)
        pair = "'NAME: VALUE'" if self.path == "target.headers" else "NAME=VALUE"
        return click.Option(
            [self.name],
            type={"integer": int, "number": Number(), "secret": click.File("rb")}.get(kind, str),
            multiple=kind in ("array", "object"),
            metavar={"object": pair, "document": "FILE"}.get(kind),
            help=help_text,
        )

    def parse(self, value: Any) -> Any:
        """Convert the flag's value to the field's value. Raises UsageError."""
        if self.path in _PARSERS:
            return _PARSERS[self.path](self.name, value)
        match self.kind:
            case "boolean":
                return value != bool(self.schema.get("default"))
            case "secret":
                return _read_secret(self.name, value)
            case "json":
                return parse_json(self.name, value, self.path)
            case "words":
                return _parse_words(self.name, value)
            case "array":
                return list(value)
            case "object":
                return dict(_parse_pair(self.name, text) for text in value)
            case _:
                return value


class Flags(NamedTuple):
    """The flags of `horae job create`, by group. A target type's first flag, such as --url, selects that type."""

    job: list[Flag]
    notify: list[Flag]
    targets: dict[str, list[Flag]]

    def of(self, target_type: str) -> list[Flag]:
        """Return the flag of each field of a job with this target type."""
        target = [flag for flag in self.targets.get(target_type, ()) if flag.path != target_type]
        return [*self.job, *target, *self.notify]


@cache
def job_flags() -> Flags:
    """Return a flag for every field of a job definition."""
    _, schemas = msgspec.json.schema_components([JobRequest])
    targets = {}
    for kind in get_args(Target):
        tag, schema = kind.__struct_config__.tag, schemas[kind.__name__]
        targets[tag] = [flag for flag in _struct_flags("target", schema, schemas) if flag.path != "target.type"]
        if set(schema["required"]) <= {"type"}:
            targets[tag].insert(0, Flag(tag, {"type": "boolean", "description": schema["description"]}))
    fields = schemas["JobRequest"]["properties"]
    return Flags(
        job=[Flag(name, fields[name]) for name in EDITABLE_FIELDS if name not in ("target", "notify", "source")],
        notify=[Flag(f"notify.{name}", field) for name, field in schemas["Notify"]["properties"].items()],
        targets=targets,
    )


def _struct_flags(path: str, schema: Json, schemas: Json) -> Iterator[Flag]:
    """Yield a flag for each field of a struct and of the structs nested in it."""
    for name, field in schema["properties"].items():
        if refs := [member["$ref"] for member in field.get("anyOf", [field]) if "$ref" in member]:
            yield from _struct_flags(f"{path}.{name}", schemas[refs[0].rpartition("/")[2]], schemas)
        else:
            yield Flag(f"{path}.{name}", field)


def _is_structured(schema: Json) -> bool:
    """Return True for a list or map whose items are not strings."""
    items = {"array": "items", "object": "additionalProperties"}.get(schema.get("type", ""))
    return items is not None and schema.get(items, {}).keys().isdisjoint({"type", "enum"})


class JobCommand(click.Command):
    """A click command that accepts a flag for every job field, in addition to its declared options."""

    is_update = False
    _sections: dict[str, list[click.Option]] | None = None

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        if self._sections is None:
            self._sections = _sections(is_update=self.is_update)
            self.params += [option for options in self._sections.values() for option in options]
        return super().get_params(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        params = self.get_params(ctx)
        assert self._sections is not None
        generated = {option for options in self._sections.values() for option in options}
        own = [param for param in params if isinstance(param, click.Option) and param not in generated]
        common = [param for name in _COMMON for param in params if name in param.opts]
        sections = {"Common options": common}
        for title, options in (self._sections | {"Other options": own}).items():
            sections[title] = [option for option in options if option not in common]
        for title, listed in sections.items():
            if records := [record for option in listed if (record := option.get_help_record(ctx))]:
                with formatter.section(title):
                    formatter.write_dl(records)


class JobUpdateCommand(JobCommand):
    """A JobCommand whose flags have no defaults, and can switch a boolean field both on and off."""

    is_update = True


class TargetTypeChoice(click.Choice[str]):
    """A choice among the target types, which are looked up on first use."""

    def __init__(self) -> None:
        self.case_sensitive = True

    @property
    def choices(self) -> tuple[str, ...]:  # type: ignore[override]
        return tuple(job_flags().targets)


def _sections(*, is_update: bool) -> dict[str, list[click.Option]]:
    """Return the options for the job's fields, by the title of their section in the help."""
    flags = job_flags()
    sections: dict[str, list[click.Option]] = {title: [] for title in ("Job", *_SECTIONS)}

    def add(title: str, flag: Flag, help_text: str | None = None) -> None:
        option = flag.option(help_text or flag.help(is_update=is_update), is_update=is_update)
        sections.setdefault(title, []).append(option)

    for flag in flags.job:
        if not (is_update and flag.path == "team"):  # A job cannot change its team.
            add(next((title for title, starts in _SECTIONS.items() if flag.path.startswith(starts)), "Job"), flag)
    # Target types may share a flag, with the same or different help.
    shared: dict[str, dict[str, Flag]] = {}
    for kind, own in flags.targets.items():
        for flag in own:
            shared.setdefault(flag.name, {})[kind] = flag
    for by_kind in shared.values():
        kinds_by_help: dict[str, list[str]] = {}
        for kind, flag in by_kind.items():
            kinds_by_help.setdefault(flag.help(is_update=is_update), []).append(kind)
        text = " ".join(f"For {'/'.join(kinds)} targets: {text}" for text, kinds in kinds_by_help.items())
        title = f"Target: {', '.join(by_kind)}"
        add(title, next(iter(by_kind.values())), text if len(kinds_by_help) > 1 else None)
    for flag in flags.notify:
        add("Notifications", flag)
    return sections


def given_flags(options: Json) -> Json:
    """Return the values of the flags that were given, by flag name."""
    return {"--" + name.replace("_", "-"): value for name, value in options.items() if value not in (None, ())}


def build_request(options: dict[str, Any]) -> Json:
    """Return the body for POST /v1/jobs. Raises UsageError for misused flags; the server validates the values."""
    file = options.pop("file", None)
    given = given_flags(options)
    if file is not None:
        if given:
            raise click.UsageError(f"-f reads the whole job from a file; remove {', '.join(given)}.")
        return _read_job(file)
    if "--name" not in given:
        raise click.UsageError("Specify the job's name with --name, or the whole job with -f.")
    if len(TIMING_FLAGS.keys() & given.keys()) != 1:
        raise click.UsageError("Specify one of --schedule, --run-at and --run-in.")
    flags = job_flags()
    body = _values(flags.job, given) | {"target": _target(flags.targets, given)}
    if notify := [flag.name for flag in flags.notify if flag.name in given]:
        if "--notify-url" not in notify and "--notify-to" not in notify:
            raise click.UsageError(f"{notify[0]} requires --notify-to or --notify-url.")
        body["notify"] = _values(flags.notify, given)
    return body


def _values(flags: Iterable[Flag], given: Json) -> Json:
    """Return the values of the given flags, nested as their paths are below `target` or `notify`."""
    values: Json = {}
    for flag in flags:
        if flag.name in given:
            *parents, name = flag.keys
            place = values
            for parent in parents[1:]:
                place = place.setdefault(parent, {})
            place[name] = flag.parse(given[flag.name])
    return values


def _target(targets: dict[str, list[Flag]], given: Json) -> Json:
    kind = target_type(given)
    return {"type": kind, **_values((flag for flag in targets[kind] if flag.path != kind), given)}


def target_type(given: Json, current: str | None = None) -> str:
    """Return the target type that the flags select, or else `current`. Raises UsageError."""
    names = {kind: [flag.name for flag in flags] for kind, flags in job_flags().targets.items()}
    selected = [kind for kind in names if names[kind][0] in given]
    # --command selects a command target unless the target is a container, for which it is an ordinary flag.
    selected = [kind for kind in selected if not any(names[kind][0] in names[other][1:] for other in selected)]
    if current is not None and all(names[kind][0] in names[current] for kind in selected):
        selected = [current]
    if len(selected) != 1:
        selectors = ", ".join(own[0] if own[0] == f"--{kind}" else f"{own[0]} ({kind})" for kind, own in names.items())
        raise click.UsageError(f"Select the target type with exactly one of {selectors}.")
    [kind] = selected
    for name in given:
        owners = [other for other in names if name in names[other]]
        if owners and kind not in owners:
            selectors = " or ".join(f"{other} targets ({names[other][0]})" for other in owners)
            raise click.UsageError(f"{name} applies only to {selectors}, not to {kind} targets.")
    return kind


def _read_secret(flag: str, file: IO[bytes]) -> str:
    try:
        return read_secret_text(file)
    except UnreadableText as error:
        raise click.UsageError(f"{flag}: {error}. Write a binary key as whsec_ plus base64.") from None


def _read_document(flag: str, file: str) -> Any:
    documents, errors = read_manifests([file])
    if errors or len(documents) != 1:
        raise click.UsageError(f"{flag}: {errors[0] if errors else 'the file must contain one YAML or JSON document'}")
    return documents[0].body


def _parse_words(flag: str, text: str) -> list[str]:
    try:
        return split_command(text)
    except ShellOperator as operator:
        raise click.UsageError(
            f"{flag}: {str(operator)!r} is a shell operator, but the command runs without a shell. Quote it to pass it "
            f"as an argument, or use a shell:\n  {flag} {shlex.quote(with_shell(text))}"
        ) from None
    except ValueError as error:
        raise click.UsageError(f"{flag}: invalid shell quoting ({error}). Check the quotes and backslashes.") from None


def _parse_pair(flag: str, text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        hint = f" To remove an entry, use --unset {flag[2:]}.{text[:-1]}." if text.endswith("-") else ""
        raise click.UsageError(f"{flag} {text!r}: expected NAME=VALUE.{hint}")
    return name, value


def _parse_header(text: str) -> tuple[str, str]:
    name, colon, value = text.partition(":")
    if not colon or not name.strip():
        raise click.UsageError(f"--header {text!r}: expected 'Name: value'.")
    return name.strip(), value.strip()


def parse_json(flag: str, text: str, field: str | None = "args") -> Any:
    """Decode a flag's JSON as the value of a job's `field`, or as a whole job for None. Raises UsageError."""
    shape = job_shape()
    for name in field.split(".") if field else ():
        shape = shape.fields[name]
    try:
        return read_json(text, shape)
    except InvalidSyntax as error:
        line = f"line {error.line}: " if error.line and "\n" in text else ""
        raise click.UsageError(f"{flag}: {line}{error}") from None
    except InvalidValues as invalid:
        messages = (": ".join(filter(None, (flag, *problem))) for problem in invalid.problems)
        raise click.UsageError("\n".join(map(sanitize, messages))) from None


def _read_job(file: IO[bytes]) -> Json:
    try:
        body = parse_json("-f", read_text(file, FILE_BYTES_MAX), field=None)
    except UnreadableText as error:
        raise click.UsageError(f"-f: {error}") from None
    if not isinstance(body, dict):
        raise click.UsageError("-f: expected a JSON object with the fields of a job.")
    return body
