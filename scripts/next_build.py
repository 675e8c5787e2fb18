"""Build the "next release": a copy of Horae's source, patched to support one more cluster version.

The patches are written as a maintainer would write them (see "Stored formats" in statemachine/DESIGN.md). They add:

- the job field `owner`, the nested field `notify.retry_s`, the job value `after_completion: archive`, and the target
  type `sleep`;
- the command `AddNote`, with the table `notes` and the endpoint `POST /v1/cluster:note`;
- the counter `jobs_paused`, which the codec alone keeps out of the state until the version is raised;
- new behaviour: a job that is paused without a reason gets DEFAULT_PAUSE_REASON.

`python -m scripts.next_build DIR` writes the build for `horae chaos live --upgrade-to DIR`.
"""

import ast
import os
import shutil
import sys
from importlib.metadata import version
from pathlib import Path

from statemachine.model.cluster_version import VERSION_MAX
from tests.support.paths import ROOT

NEXT_VERSION = VERSION_MAX + 1
NEXT_RELEASE = f"{version('horae')}+next"
DEFAULT_PAUSE_REASON = "no reason given"

_PACKAGES = ("executor", "horae", "httpapi", "node", "raftlog", "statemachine", "sdk/horae_sdk")
_SINCE = f"since({NEXT_VERSION})"
_IMPORT_SINCE = ("\nimport msgspec\n", "\nimport msgspec\nfrom statemachine.model.cluster_version import since\n")

_REPLACEMENTS: dict[str, list[tuple[str, str]]] = {
    "statemachine/model/cluster_version.py": [(f"VERSION_MAX = {VERSION_MAX}\n", f"VERSION_MAX = {NEXT_VERSION}\n")],
    "statemachine/model/job_spec.py": [
        _IMPORT_SINCE,
        ('Literal["keep", "delete"],', f'Literal["keep", "delete", "archive"], since({NEXT_VERSION}, "archive"),'),
    ],
    "statemachine/model/records.py": [_IMPORT_SINCE],
    "statemachine/model/targets.py": [
        (
            "\nTarget = ",
            f'\n@{_SINCE}\nclass SleepTarget(BaseTarget, frozen=True, kw_only=True, tag="sleep"):\n'
            '    """A target that no node can run yet."""\n    code = len(BaseTarget.__subclasses__())\n'
            "\nTarget = SleepTarget | ",
        )
    ],
    "executor/registry.py": [("REGISTRY = {\n", 'REGISTRY = {\n    "sleep": Registration(lambda target, _: ()),\n')],
    "statemachine/protocol/commands.py": [
        _IMPORT_SINCE,
        (
            "\nAnyCommand = (\n",
            f'\n@{_SINCE}\nclass AddNote(Command, frozen=True, kw_only=True, tag="add_note"):\n    text: Reason\n'
            "\nAnyCommand = (\n    AddNote |\n",
        ),
    ],
    "statemachine/machine.py": [
        (
            "\n_HANDLERS: ",
            "\ndef add_note(ctx, command):\n"
            "    ctx.transaction.put(U64.pack(ctx.now_ms), command.text.encode(), db=ctx.tables.notes)\n"
            "    return c.PlainReply()\n\n_HANDLERS: ",
        ),
        ("    c.PutJob: put_job,\n", "    c.PutJob: put_job,\n    c.AddNote: add_note,\n"),
    ],
    "statemachine/jobs/pause.py": [
        (
            "        job = pause(ctx, job, command.reason,",
            '        ctx.count("jobs_paused")\n'
            f"        default = {DEFAULT_PAUSE_REASON!r} if ctx.version >= {NEXT_VERSION} else None\n"
            "        job = pause(ctx, job, default if command.reason is None else command.reason,",
        )
    ],
    "httpapi/routes/cluster.py": [
        (
            '\n@route(\n    "POST",\n    "/v1/cluster:transfer",',
            '\n@route("POST", "/v1/cluster:note", role="admin", scope=scopes.all_teams, responses=MEMBERS)\n'
            'async def note(api: Scheduler) -> web.Response:\n    """Add a note."""\n'
            '    return json_response({"members": await api.cluster.add_note("hello")})\n'
            '\n@route(\n    "POST",\n    "/v1/cluster:transfer",',
        )
    ],
}

_NEW_MEMBERS = {
    ("statemachine/model/job_spec.py", "JobSpec"): (
        f'owner: Annotated[str | None, doc("Owner of the job.", "Owner", max_length=64), {_SINCE}] = None'
    ),
    ("statemachine/model/job_spec.py", "Notify"): (
        f'retry_s: Annotated[float, doc("Seconds between tries.", ge=0, le=60), {_SINCE}] = 1.5'
    ),
    ("statemachine/model/records.py", "Counters"): f"jobs_paused: Annotated[int, {_SINCE}] = 0",
    ("statemachine/store/tables.py", "Tables"): "notes: Any",
    ("node/service/cluster/service.py", "Cluster"): (
        "async def add_note(self, text):\n"
        "        from statemachine.protocol.commands import AddNote\n"
        "        await self._proposer.propose(AddNote(now_ms=self._clock.wall_ms(), text=text))\n"
        "        return self._log.status.members"
    ),
}
"""Source to append to a class, by file and class name."""


def make_next_build(folder: Path) -> dict[str, str]:
    """Write the next build to `folder`, and return the environment variables that make Python import it."""
    for package in _PACKAGES:
        shutil.copytree(ROOT / package, folder / Path(package).name)
    for name, replacements in _REPLACEMENTS.items():
        for old, new in replacements:
            replace_once(folder / name, old, new)
    for (name, class_name), source in _NEW_MEMBERS.items():
        _append_to_class(folder / name, class_name, source)
    return install_build(folder, NEXT_RELEASE)


def install_build(folder: Path, release: str) -> dict[str, str]:
    """Give the source in `folder` a release number, and return the environment variables that make Python import it."""
    metadata = folder / f"horae-{release}.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text(f"Metadata-Version: 2.1\nName: horae\nVersion: {release}\n")
    paths = [folder, folder / "sdk", ROOT, os.environ.get("PYTHONPATH")]  # Tests put their network guard there.
    # Without PYTHONSAFEPATH, Python would import a source tree in the working directory.
    return {"PYTHONPATH": os.pathsep.join(str(path) for path in paths if path), "PYTHONSAFEPATH": "1"}


def replace_once(path: Path, old: str, new: str) -> None:
    """Replace text in a source file. Raise ValueError unless it occurs exactly once."""
    text = path.read_text()
    if text.count(old) != 1:
        raise ValueError(f"{path} contains {old!r} {text.count(old)} times; update the patch in {__name__}")
    path.write_text(text.replace(old, new))


def _append_to_class(path: Path, class_name: str, source: str) -> None:
    text = path.read_text()
    [end] = (
        node.end_lineno for node in ast.parse(text).body if isinstance(node, ast.ClassDef) and node.name == class_name
    )
    lines = text.splitlines(keepends=True)
    path.write_text("".join([*lines[:end], f"    {source}\n", *lines[end:]]))


if __name__ == "__main__":
    make_next_build(Path(sys.argv[1]))
