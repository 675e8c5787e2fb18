"""Events of the history archive, and the runs that its files hold."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any

import msgspec

from chaos.history.events import Archived, FileListed, FinalState, Truth
from node.archive.folder import ArchiveFolder
from raftlog.base.interface import Applied, Proposal
from statemachine.machine import Machine
from statemachine.model.history_files import HistoryFile
from statemachine.model.records import Run, RunState
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_command, decode_reply
from statemachine.queries.read_view import ReadView
lazy from node.archive.parquet.files import read_runs

TAGS = (b"archive_runs", b"change_history_files")


class ArchiveRecorder:
    """Compares the state before and after an apply, instead of trusting what the archiver says that it deleted."""

    def __init__(self) -> None:
        self.count_copies: Callable[[HistoryFile], int | None] = lambda file: None
        self._before: list[Run] = []
        self._deleted: list[Run] = []

    def before_apply(self, machine: Machine, transaction: Any, proposal: Proposal | None) -> None:
        commands = [one for _, one in tagged_commands(proposal, TAGS) if isinstance(one, c.ArchiveRuns)]
        found = (view_of(machine, transaction).run(run_id) for one in commands for run_id, _ in one.runs)
        self._before = [run for run in found if run is not None]

    def after_apply(self, machine: Machine, transaction: Any) -> None:
        self._deleted = [run for run in self._before if view_of(machine, transaction).run(run.run_id) is None]

    def events(self, index: int, at_s: float, proposal: Proposal, applied: Applied) -> Iterator[Truth]:
        for number, command in tagged_commands(proposal, TAGS):
            file = command.added if isinstance(command, c.ChangeHistoryFiles) else None
            if file is not None and decode_reply(applied.replies[number]).code == "ok":
                yield FileListed(index=index, at_s=at_s, path=file.path, copies=self.count_copies(file))
        yield from (Archived(index=index, at_s=at_s, run=run) for run in self._deleted)


def tagged_commands(proposal: Proposal | None, tags: Sequence[bytes]) -> Iterator[tuple[int, c.Command]]:
    """Yield the commands whose encoding contains one of `tags`, with their positions. The others are not decoded."""
    for number, content in enumerate(() if proposal is None else proposal.commands):
        if any(tag in content for tag in tags):
            yield number, decode_command(content)


def view_of(machine: Machine, transaction: Any) -> ReadView:
    state = machine.wrap(transaction)
    return ReadView(state, state.tables)


def archived_runs(view: ReadView, folders: Sequence[ArchiveFolder]) -> dict[str, Run]:
    """Return the newest copy of each run in the listed files. Each is read from the first folder that has it intact."""
    runs: list[Run] = []
    for file in view.history_files():
        folder = next((folder for folder in folders if folder.is_intact(file)), None)
        runs += () if folder is None else read_runs(folder.path_of(file))
    return {run.run_id: run for run in sorted(runs, key=lambda run: run.retries)}


def missing_files(view: ReadView, folder: ArchiveFolder) -> list[str]:
    return [file.path for file in view.history_files() if not folder.is_intact(file)]


def with_archived_args(state: FinalState, truth: Sequence[Truth]) -> FinalState:
    """Return the state with the `args` that history files omit on purpose, because they may contain secrets."""
    runs = dict(state.runs)
    for run in (entry.run for entry in truth if isinstance(entry, Archived)):
        if run.args is not None and run.state is not RunState.DEAD and run.run_id in runs:
            runs[run.run_id] = msgspec.structs.replace(runs[run.run_id], args=run.args)
    return replace(state, runs=runs)
