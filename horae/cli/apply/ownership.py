"""The record that a job keeps of its manifest: the file that owns it, and the `state` that the file last had.

The record is the job's `source` or, if the job comes from an import or an application, `source.file`.
"""

from msgspec.structs import replace

from horae.cli.apply.diff import DesiredJob
from horae.cli.apply.file_set import ANONYMOUS, PREFIX, FileSet, Record
from horae.cli.support.output import Json
from node.interface.errors import Invalid

STATE = "state"
"""The key in the record's `digests`. Records of earlier releases lack it."""
NO_STATE = "none"


def file_of(source: Json | None) -> Record | None:
    """Return the record in a job's or manifest's `source`."""
    if source is None:
        return None
    record: Record | None = dict(source) if source["name"].startswith(PREFIX) else source.get("file")
    return record


def is_original(job: Json) -> bool:
    """Return whether a job has a record, and the team and name that its file gave it, unlike a copy."""
    record = file_of(job["source"])
    return record is not None and list(record["keys"][1:]) == [f"{job['team']}/{job['name']}"]


def is_export(manifest: DesiredJob) -> bool:
    """Return whether a manifest was exported from a job that a file owns, and is still for that job."""
    record = file_of(manifest.definition["source"])
    return record is not None and record["name"] != ANONYMOUS and list(record["keys"][1:]) == ["/".join(manifest.key)]


def with_owner(desired: DesiredJob, file: str, current: Json | None, files: FileSet, *, adopts: bool) -> DesiredJob:
    """Return the manifest in `file` with the source that its job should have. Raises Invalid.

    With `adopts`, the files become the owner of the existing jobs that they define.
    """
    given, stored = desired.definition["source"], None if current is None else current["source"]
    origin = _origin_of(given)
    if origin and current is not None and origin["name"] != (stored or {}).get("name"):
        message = f"is taken by a job that does not come from {origin['name']}"
        raise Invalid.of_field("name", f"{message}; change the name, or remove `source`")
    own = files.record_of(file, *desired.key)
    if current is None:
        record = _first_record(desired, own, adopts=adopts)
    elif (record := file_of(stored)) is None:
        # An importer's manifest names the job that it made, so it owns that job even without adopting others.
        record = own if adopts or (origin and own["name"] != ANONYMOUS) else None
    elif is_export(desired) and not adopts:
        pass  # The job stays with its file.
    elif files.is_part_of(record, file):
        message = f"was applied as {record['keys'][0]}; pass -f for the whole directory that --source names"
        raise Invalid.of_field("name", message)
    elif adopts or files.includes(record, file):
        record = own | {"digests": record["digests"]}
    return _with_source(desired, origin or _origin_of(stored), record)


def _first_record(desired: DesiredJob, own: Record, *, adopts: bool) -> Record | None:
    given = desired.definition["source"]
    if (exported := file_of(given)) and not adopts and (is_export(desired) or exported["name"] != own["name"]):
        return exported
    # A pipe has no identity, but the cluster remembers a completed job only if it had a source.
    needs_source = given is None and desired.definition["after_completion"] != "keep"
    return own if own["name"] != ANONYMOUS or needs_source else None


def without_repeated_state(desired: DesiredJob, current: Json) -> DesiredJob:
    """Return the manifest without its `state`, unless that has changed since it was last applied."""
    record = file_of(current["source"])
    if record is None or desired.state is None:
        return desired
    # If it is unknown whether the file has changed, only a pause is safe.
    last = record["digests"].get(STATE, "active")
    return replace(desired, state=None, paused_until=None) if last == _state_text(desired) else desired


def with_remembered_state(desired: DesiredJob, stated: DesiredJob, current: Json | None) -> DesiredJob:
    """Return the manifest with the `state` of `stated` in its record, or `desired` itself if the record has it."""
    source, text = desired.definition["source"], _state_text(stated)
    record = file_of(source)
    last = None if record is None else record["digests"].get(STATE)
    is_first = record is not None and current is None
    if last == text or (last is None and text == NO_STATE and not is_first):
        return desired
    record = record or {"name": ANONYMOUS, "keys": ["-", "/".join(desired.key)]}
    return _with_source(desired, _origin_of(source), record | {"digests": {STATE: text}})


def without_remembered_state(desired: DesiredJob) -> DesiredJob:
    source = desired.definition["source"]
    record = file_of(source)
    return _with_source(desired, _origin_of(source), record and record | {"digests": {}})


def _state_text(desired: DesiredJob) -> str:
    return " ".join(filter(None, (desired.state, desired.paused_until))) or NO_STATE


def _origin_of(source: Json | None) -> Json | None:
    """Return a source that names an import or an application."""
    return None if source is None or source["name"].startswith(PREFIX) else source


def _with_source(desired: DesiredJob, origin: Json | None, record: Record | None) -> DesiredJob:
    entry = record and {name: record[name] for name in ("name", "keys", "digests")}
    source = {**origin, "file": entry} if origin else entry and entry | {"file": None}
    request = {name: value for name, value in desired.request.items() if name != "source"}
    if source:
        request["source"] = source
    return replace(desired, request=request, definition=desired.definition | {"source": source})
