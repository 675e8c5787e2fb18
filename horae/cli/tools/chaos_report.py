"""`horae chaos report`: check a recorded history and render it as HTML."""

from pathlib import Path

import click

from chaos.checkers.verdict import check_history, has_passed, summary_line
from chaos.history.events import History
from chaos.history.file import InvalidHistory, read_history
from chaos.report.page import render_report
from horae.cli.support.options import File

PAGE = click.Path(dir_okay=False, writable=True, path_type=Path)


@click.command()
@click.argument("history_file", metavar="HISTORY", type=File(exists=True))
@click.option("-o", "--output", type=PAGE, help="Write an HTML report to this file. [default: print only the result]")
def report(history_file: Path, output: Path | None) -> None:
    """Check the event history of a chaos test and render it as HTML.

    The report is a single self-contained page. Exits with 1 if a guarantee is violated.

    \b
    Examples:
      horae chaos report history.jsonl
      horae chaos report history.jsonl -o page.html
    """
    try:
        history = read_history(history_file)
    except (OSError, InvalidHistory) as error:
        raise click.BadParameter(str(error), param_hint="HISTORY") from None
    if output is not None:
        write_page(output, history)
    verdicts = check_history(history)
    click.echo(summary_line(verdicts))
    if not has_passed(verdicts):
        raise SystemExit(1)


def write_page(path: Path, history: History) -> None:
    path.write_text(render_report(history), encoding="utf-8")
    click.echo(f"report: {path}")
