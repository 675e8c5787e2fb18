"""The `horae run logs` command."""

import codecs
import re
import sys
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import click

from horae.cli.run.listing import fetch_node_runs
from horae.cli.support.api import CommandFailed, call
from horae.cli.support.completers import complete_runs
from horae.cli.support.connection import server_option
from horae.cli.support.output import Json, cell, combined
lazy from horae_sdk import NoQuorum, Refused

if TYPE_CHECKING:
    from horae_sdk import AsyncClient

_CUT_MARKER = re.compile(rb"\n\[horae: \d+ bytes were omitted\]\n")
"""The text that replaces the middle of a long stored log. A followed log does not contain it."""

RESET = b"\x1b[0m"
_CONTROL = re.compile(
    r"(?P<allowed>\x1b\[[0-9;:]{0,64}[mK])"  # colours, and erasing the line, as progress bars do
    r"|\x1b\[[0-?]{0,64}[@-~]"
    r"|[\x00-\x07\x0b\x0c\x0e-\x1f\x7f-\x9f]"
)
_UNFINISHED = re.compile(r"\x1b(\[[0-?]{0,64})?\Z")

log_options = combined(
    click.option("--attempt", type=click.IntRange(1), help="Attempt number. [default: the latest attempt]"),
    click.option("-f", "--follow", is_flag=True, help="Stream output, across retries, until the run finishes."),
    click.option("--tail", type=click.IntRange(0), metavar="N", help="Start with the last N lines of the log."),
)


@click.command()
@click.argument("run_id", shell_complete=complete_runs)
@log_options
@server_option
def logs(server: str, run_id: str, attempt: int | None, follow: bool, tail: int | None) -> None:
    """Print the output of a run.

    With --follow, the command waits for the run to start and reports new attempts and the final state on stderr.
    Exits with 1 if any of the log is lost or cannot be reached. An empty log is not an error, nor is one that was cut
    for its size, which is reported on stderr. For a job with --all-nodes, it prints the log of each node in turn.

    \b
    Examples:
      horae run logs 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6 --attempt 1
      horae run logs -f 0193f2a0c0de-01JDZ5T6W8Q9R0S1T2V3W4X5Y6
    """
    call(server, lambda client: LogPrinter(client, attempt=attempt, follow=follow, tail=tail).print_run(run_id))


class TerminalFilter:
    """A filter that keeps text and colours, and removes other control sequences.

    A job's author or target chooses the output. Unfiltered, it could set the reader's clipboard or redraw the screen.
    """

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._held = ""
        self.has_styles = False
        """Whether the output may have changed the terminal's colours, so that RESET must follow it."""

    def feed(self, chunk: bytes) -> bytes:
        """Return the printable part of the next chunk. A sequence that the chunk ends in is held back."""
        text = self._held + self._decoder.decode(chunk)
        end = unfinished.start() if (unfinished := _UNFINISHED.search(text)) else len(text)
        text, self._held = _CONTROL.sub(r"\g<allowed>", text[:end]), text[end:]
        self.has_styles |= "\x1b" in text
        return text.encode()


@dataclass
class LogPrinter:
    """A printer of run logs. Output goes to stdout and events to stderr."""

    client: AsyncClient
    attempt: int | None = None
    follow: bool = False
    tail: int | None = None
    only_failed_nodes: bool = False
    to_stderr: bool = False
    shows_end: bool = True
    from_attempt: int | None = None
    resumes_max: int | None = None
    events: int = 0
    """Number of events received so far."""
    _cut_bytes: int = 0
    _is_line_open: bool = False
    _terminal: TerminalFilter = field(default_factory=TerminalFilter)

    def note(self, text: str) -> None:
        """Print a message on stderr, on a line of its own even if the log's last line is unfinished."""
        self._end_output()
        click.echo("\n" * self._is_line_open + text, err=True)
        self._is_line_open = False

    def _end_output(self) -> None:
        """Keep the log's colours, which may hide text, from applying to what follows."""
        if self._terminal.has_styles:
            click.echo(RESET, nl=False, err=self.to_stderr)
            self._terminal.has_styles = False

    def _write(self, output: bytes) -> None:
        if (sys.stderr if self.to_stderr else sys.stdout).isatty():
            output = self._terminal.feed(output)
        if output:
            click.echo(output, nl=False, err=self.to_stderr)
            self._is_line_open = not output.endswith(b"\n")

    async def print_run(self, run_id: str) -> None:
        """Print a run's log, or that of each of its node runs. Raises CommandFailed if output is missing."""
        try:
            node_runs = await fetch_node_runs(self.client, run_id)
        except Refused, NoQuorum:  # A log can be read without a quorum.
            node_runs = []
        if not node_runs:
            await self._print_log(run_id)
        missing = []
        for item in node_runs:
            if self.only_failed_nodes and not has_failed(item):
                continue
            self._write(b"\n" * self._is_line_open + f"==> {cell(item['node'])} <==\n".encode())
            try:
                if self.follow or item["attempts"] or item["started_at"]:
                    await self._print_log(item["run_id"])
            except Refused, CommandFailed:
                missing.append(cell(item["node"]))
        if missing:
            raise CommandFailed(f"The log of {', '.join(missing)} is not available.")

    async def _print_log(self, run_id: str) -> None:
        try:
            if self.follow:
                await self._follow(run_id)
            else:
                log = await self.client.stored_log(run_id, attempt=self.attempt)
                self._write(log.output[self._tail_start(log.output) :])
                self._cut_bytes = log.cut_bytes
        finally:
            self._end_output()
            self._report_cut()

    def _report_cut(self) -> None:
        """Report the cut after the attempt's output, where a reader at a terminal still sees it."""
        if self._cut_bytes:
            self.note(f"--- this log is cut: {self._cut_bytes:,} bytes omitted from the middle")
            self._cut_bytes = 0

    def _tail_start(self, log: bytes) -> int:
        """Return the offset of the first line to print."""
        if self.tail is None:
            return 0
        if self.tail == 0:
            return len(log)
        lines = log.removesuffix(b"\n").rsplit(b"\n", min(self.tail, len(log)))
        return len(lines[0]) + 1 if len(lines) > self.tail else 0

    async def _bytes_before_tail(self, run_id: str) -> int:
        """Return how many bytes of the attempt's output the stream must skip to start with the last lines."""
        try:
            log = b"" if self.tail is None else await self.client.run_log(run_id, attempt=self.attempt)
        except Refused:  # The run has not started. The stream reports any other cause.
            return 0
        return len(_CUT_MARKER.sub(b"", log[: self._tail_start(log)], count=1))

    async def _follow(self, run_id: str) -> None:
        skip = await self._bytes_before_tail(run_id)
        attempts: set[int | None] = set()
        events = self.client.follow_log(
            run_id, attempt=self.attempt, from_attempt=self.from_attempt, resumes_max=self.resumes_max
        )
        async with aclosing(events):  # A stream that is still open at exit prints a traceback.
            async for event in events:
                self.events += 1
                if event.piece is not None:
                    self._cut_bytes += event.cut_bytes
                    if event.cut_bytes and not skip:
                        self.note(f"[horae: {event.cut_bytes} bytes were omitted]")
                    self._write(event.piece.data[skip:])
                    skip = max(skip - len(event.piece.data), 0)
                    continue
                if event.name == "attempt":
                    if event.data.get("attempt") in attempts:  # The stream has reconnected.
                        continue
                    skip = 0 if attempts else skip
                    attempts.add(event.data.get("attempt"))
                if event.name != "notice":
                    self._report_cut()
                if event.name != "end" or self.shows_end:
                    self.note(_format_event(event.name, event.data))
                if event.name == "end" and (incomplete := event.data.get("incomplete_attempts")):
                    raise CommandFailed(
                        f"The log is incomplete: output of attempt {cell(incomplete)} is not available."
                    )


def has_failed(run: Json) -> bool:
    """Return True if the run is dead, or has a failed attempt and has not succeeded since."""
    return run["state"] == "dead" or (run["state"] != "succeeded" and last_failure(run) is not None)


def last_failure(run: Json) -> int | None:
    """Return the number of the run's last attempt that failed, timed out or was lost."""
    failures = (item["attempt"] for item in run["attempts"] if item["outcome"] in ("failed", "timed_out", "lost"))
    return max(failures, default=None)


def _format_event(name: str, data: Json) -> str:
    """Format a log stream event that carries no output."""
    if name == "attempt":
        return f"--- attempt {data.get('attempt')} on {cell(data.get('node'))}"
    if name == "end":
        reason = data.get("reason")
        return f"--- {cell(data.get('state'))}" + ("" if reason is None else f": {cell(reason)}")
    return f"--- {cell(data.get('detail'), truncate=False)}"
