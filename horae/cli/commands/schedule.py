"""The `horae schedule` commands, which run locally."""

import sys
from collections.abc import Iterator, Sequence
from typing import Annotated, Any, BinaryIO, Literal, get_args

import click
import msgspec
from click.core import ParameterSource

from horae.cli.support.output import aligned, output_option, show
from node.base.clock import SystemClock
from node.base.text import MIB, UnreadableText, decode_text
from node.cron.rfc3339 import known_zone
from node.cron.schedule import (
    CLOCK_CHANGE_HORIZON_MS,
    InvalidSchedule,
    Schedule,
    ScheduleSpec,
    compile_schedule,
    instant_text,
    parse_run_at,
)
from node.cron.zones import LAST_S, Zone, pin_tzdata, tzdata_version
from node.interface.jobs import has_interval_mode
from statemachine.model.job_spec import IntervalMode

TICKS_MAX = 10_000
LINE_BYTES_MAX = 64 * 1024
DISCARDED_BYTES_MAX = 128 * MIB
"""A longer line ends the command, instead of getting an error as its result."""


class PreviewRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One input line of `--batch`."""

    schedule: str | list[str]
    tz: str | None = None
    """IANA time zone. Required, but checked later so that a missing zone gets the same error as an unknown one."""
    from_: str = msgspec.field(name="from")
    n: Annotated[int, msgspec.Meta(ge=0, le=TICKS_MAX)] = 10
    job_id: str = ""
    dst_gap: Literal["after", "skip"] = "after"
    dst_fold: Literal["default", "first", "both", "last"] = "default"
    starts_at: str | None = None
    interval_mode: IntervalMode = "anchored"

    def compiled(self) -> Schedule:
        """Return the schedule that a new job with these fields would have. Raises InvalidSchedule."""
        expressions, tz = (self.schedule,) if isinstance(self.schedule, str) else tuple(self.schedule), self.tz or ""
        has_mode = has_interval_mode(expressions, tz, has_start=self.starts_at is not None)
        spec = ScheduleSpec(
            expressions=expressions,
            tz=tz,
            dst_gap=self.dst_gap,
            dst_fold=self.dst_fold,
            starts_at_ms=None if self.starts_at is None else parse_run_at(self.starts_at, tz, field="starts_at"),
            interval_mode=self.interval_mode if has_mode else "epoch",
        )
        return compile_schedule(spec, self.job_id)


@click.group()
def schedule() -> None:
    """Preview schedule expressions without a server.

    \b
    Example:
      horae schedule preview --tz Europe/Berlin "30 2 * * 1-5"
    """


@schedule.command()
@click.argument("expressions", nargs=-1, metavar="[EXPR]...")
@click.option("--tz", help="IANA time zone, such as Europe/Berlin. Required without --batch.")
@click.option(
    "--from", "from_text", help="Start time (RFC 3339). Without an offset, it is local to --tz. [default: now]"
)
@click.option(
    "-n", "count", type=click.IntRange(1, TICKS_MAX), default=10, show_default=True, help="Number of ticks to show."
)
@click.option(
    "--job-id",
    default="",
    help="Job ID or hash_seed from which an H in a cron field is derived. For its calendars, use `horae job ticks`.",
)
@click.option(
    "--dst-gap",
    type=click.Choice(["after", "skip"]),
    default="after",
    show_default=True,
    help="Handling of a local time that does not exist because clocks go forward: run after the change, or skip it.",
)
@click.option(
    "--dst-fold",
    type=click.Choice(["default", "first", "both", "last"]),
    default="default",
    show_default=True,
    help="Occurrence to run when a local time repeats because clocks go back. 'default' means first for fixed "
    "times and both for wildcard expressions.",
)
@click.option("--starts-at", help="Time of the first tick of @every, and the earliest of any other expression.")
@click.option(
    "--interval-mode",
    type=click.Choice(get_args(IntervalMode)),
    default="anchored",
    show_default=True,
    help="Timing of @every: from --starts-at with days in local time, or multiples of the interval since 1970 in UTC.",
)
@output_option
@click.option(
    "--batch",
    type=click.File("rb"),
    help="Read one JSON request per line from this file and print one result per line. Use - for standard input.",
)
def preview(
    expressions: tuple[str, ...],
    tz: str | None,
    from_text: str | None,
    count: int,
    job_id: str,
    output: str | None,
    batch: BinaryIO | None,
    **fields: Any,
) -> None:
    """Describe a schedule and show its next ticks.

    Several expressions are combined into one schedule.

    \b
    Examples:
      horae schedule preview --tz Europe/Berlin --from 2026-03-28T12:00:00 -n 5 "30 2 * * *"
      horae schedule preview --tz Europe/Berlin --starts-at 2030-01-08T18:00:00 "@every 2w"
      echo '{"schedule": "@daily", "tz": "UTC", "from": "2026-01-01T00:00:00Z", "n": 2}' |
        horae schedule preview --batch -
    """
    pin_tzdata()
    if batch is not None:
        _check_batch_options()
        _preview_batch(batch, sys.stdout.buffer)
        return
    if not expressions:
        raise click.UsageError('Specify an expression, such as "0 2 * * *", or --batch.')
    if tz is None:
        raise click.UsageError("A time zone is required. Pass --tz, for example --tz Europe/Berlin.")
    try:
        compiled = PreviewRequest(schedule=list(expressions), tz=tz, from_="", job_id=job_id, **fields).compiled()
        from_ms = SystemClock().wall_ms() if from_text is None else parse_run_at(from_text, tz, field="from")
    except InvalidSchedule as rejected:
        raise click.ClickException(str(rejected)) from None
    ticks_ms = compiled.between(from_ms, LAST_S * 1000, count)
    changes = [change.description for change in compiled.clock_changes(from_ms, from_ms + CLOCK_CHANGE_HORIZON_MS)]
    response = {
        "schedule": expressions,
        "tz": tz,
        "job_id": job_id,
        "description": compiled.describe(),
        "ticks": [instant_text(tick_ms) for tick_ms in ticks_ms],
        "special": changes,
        "tzdata": tzdata_version(),
    }
    show(response, output, lambda _: _as_text(compiled, known_zone(tz), ticks_ms, changes))


def _check_batch_options() -> None:
    context = click.get_current_context()
    given = {name for name in context.params if context.get_parameter_source(name) is not ParameterSource.DEFAULT}
    if given - {"batch", "output"}:
        raise click.UsageError("--batch cannot be combined with expressions or other schedule options.")


def _preview_batch(lines: BinaryIO, results: BinaryIO) -> None:
    for line in _bounded_lines(lines):
        results.write(_preview_line(line) + b"\n")
        results.flush()  # The caller may wait for each result before it sends the next line.


def _bounded_lines(lines: BinaryIO) -> Iterator[bytes | None]:
    """Yield each line, or None for a line longer than LINE_BYTES_MAX, which is discarded in chunks."""
    while line := lines.readline(LINE_BYTES_MAX):
        is_cut = len(line) == LINE_BYTES_MAX and not line.endswith(b"\n")
        if is_cut:
            _discard_line(lines)
        yield None if is_cut else line


def _discard_line(lines: BinaryIO) -> None:
    """Skip the rest of a line. Raises UsageError if it does not end, as in /dev/zero."""
    for _ in range(DISCARDED_BYTES_MAX // LINE_BYTES_MAX):
        rest = lines.readline(LINE_BYTES_MAX)
        if not rest or rest.endswith(b"\n"):
            return
    raise click.UsageError(f"--batch: a line is longer than the limit of {DISCARDED_BYTES_MAX // MIB} MiB.")


def _preview_line(line: bytes | None) -> bytes:
    try:
        return msgspec.json.encode({"ticks": _ticks(line)})
    except InvalidSchedule as rejected:
        return msgspec.json.encode({"error": str(rejected)})
    except (msgspec.MsgspecError, UnreadableText, RecursionError) as error:
        return msgspec.json.encode({"error": f"invalid preview request: {error}"})


def _ticks(line: bytes | None) -> list[str]:
    if line is None:
        raise msgspec.DecodeError(f"the line is longer than {LINE_BYTES_MAX} bytes")
    request = _REQUEST.decode(decode_text(line))
    compiled = request.compiled()
    from_ms = parse_run_at(request.from_, request.tz or "", field="from")
    return [instant_text(tick_ms) for tick_ms in compiled.between(from_ms, LAST_S * 1000, request.n)]


_REQUEST = msgspec.json.Decoder(PreviewRequest)


def _as_text(compiled: Schedule, zone: Zone, ticks_ms: Sequence[int], changes: Sequence[str]) -> str:
    rows = [(zone.local_text(tick_ms // 1000), instant_text(tick_ms)) for tick_ms in ticks_ms]
    ticks = aligned((zone.name, "UTC"), rows) if rows else "No upcoming ticks."
    return "\n".join([compiled.describe(), "", ticks, *(["", *changes] if changes else [])])
