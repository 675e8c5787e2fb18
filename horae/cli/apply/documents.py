"""A set of manifests as a whole: the kinds of documents, shared defaults, and the checks that compare documents."""

import os
import stat
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from horae.cli.support.manifests import Document, ManifestError, file_path, read_manifests
from httpapi.formats.decode import unknown_names
from node.interface.errors import Invalid
from node.policy.resources import misspelled_team, resembled_team
from statemachine.model.job_spec import DEFAULT_TEAM, DEFINITION_FIELDS

JOB, DEFAULTS, TEAM, CALENDAR, GROUP = KINDS = ("Job", "Defaults", "Team", "Calendar", "Group")
DEFAULTS_FILES = ("_defaults.yaml", "_defaults.yml", "_defaults.json")
SHARED_FIELDS = (*(name for name in DEFINITION_FIELDS if name not in ("name", "source")), "state", "pause_reason")
"""The fields that defaults can set."""


def kind_of(document: Document) -> str:
    """Return a document's `kind`, which may be invalid. Other input counts as a job, whose validation explains it."""
    body = document.body
    return str(body.get("kind", JOB)) if isinstance(body, dict) and "apiVersion" not in body else JOB


def key_of(document: Document, field: str = "name") -> tuple[str, str] | None:
    """Return the team of a document and the name in its `field`, or None. Teams and calendars have the team ""."""
    body = document.body
    if not isinstance(body, dict):
        return None
    team, name = body.get("team", DEFAULT_TEAM), body.get(field)
    if not isinstance(team, str) or not isinstance(name, str):
        return None
    return (team if kind_of(document) in (JOB, GROUP) else ""), name


def job_keys(documents: Iterable[Document]) -> set[tuple[str, str] | None]:
    """Return the (team, name) of the jobs, including their former names."""
    return {key_of(one, field) for one in documents if kind_of(one) == JOB for field in ("name", "renamed_from")}


def declared(documents: Iterable[Document], kind: str) -> set[tuple[str, str]]:
    """Return the keys of the documents of one kind."""
    return {key for one in documents if kind_of(one) == kind and (key := key_of(one))}


def read_documents(
    places: Sequence[str], *, team: str | None, is_recursive: bool = False, may_be_empty: bool = True
) -> tuple[list[Document], list[str]]:
    """Like `read_manifests`, with the defaults merged in. `team` is for jobs and groups that get no other.

    A file whose defaults are unreadable is left out, because its jobs would lose their shared fields.
    """
    read, errors = read_manifests(places, is_recursive=is_recursive, may_be_empty=may_be_empty)
    by_file: dict[str, list[Document]] = defaultdict(list)
    for document in read:
        by_file[document.file].append(document)
    documents, defaults_in = [], cache(_folder_defaults)
    for file, own in by_file.items():
        try:
            layers = [layer for folder in _folders_of(file) for layer in defaults_in(folder)]
            if Path(file).name not in DEFAULTS_FILES:
                layers += _checked_defaults([one for one in own if kind_of(one) == DEFAULTS])
                documents += [_with_defaults(one, layers, team) for one in own if kind_of(one) != DEFAULTS]
        except ManifestError as error:
            errors.append(str(error))
    return documents, list(dict.fromkeys(errors))


def _folders_of(file: str) -> list[Path]:
    """Return the folders whose defaults apply to a file, outermost first. They do not depend on the arguments of -f."""
    folders: list[Path] = []
    for folder in Path(path).parents if (path := file_path(file)) else ():
        folders.insert(0, folder if Path(file).is_absolute() else Path(os.path.relpath(folder)))
        if os.path.lexists(folder / ".git"):
            break
    return folders


def _folder_defaults(folder: Path) -> list[Document]:
    files = [folder / name for name in DEFAULTS_FILES if os.path.lexists(folder / name)]
    for file in files:
        if folder.stat().st_mode & stat.S_ISVTX and file.lstat().st_uid != os.getuid():
            raise ManifestError(f"{file}: belongs to another user; move the manifests out of this shared directory")
    documents, errors = read_manifests([str(file) for file in files])
    if errors:
        raise ManifestError(errors[0])
    return _checked_defaults(documents)


def _checked_defaults(documents: list[Document]) -> list[Document]:
    """Return the defaults of one file or folder, without `kind`. Raises ManifestError."""
    for document in documents:
        if kind_of(document) != DEFAULTS:
            raise ManifestError(f"{document.at('kind')}: must be {DEFAULTS} in a file of this name")
        if document is not documents[0]:
            raise ManifestError(f"{document.at('kind')}: defaults are already set in {documents[0].at('')}; join them")
        for error in unknown_names(document.body, ("kind", *SHARED_FIELDS), ""):
            raise ManifestError(f"{document.at(error.path)}: {error.message}")
    return [replace(one, body={name: one.body[name] for name in one.body if name != "kind"}) for one in documents]


def _with_defaults(document: Document, layers: Sequence[Document], team: str | None) -> Document:
    if not isinstance(document.body, dict) or kind_of(document) not in (JOB, GROUP):
        return document
    shared: dict[str, Any] = {}
    for layer in layers:
        shared = _merged(shared, layer.body)
    if kind_of(document) == GROUP:
        shared = {name: value for name, value in shared.items() if name == "team"}
    body = _merged(shared, document.body)
    has_team = "team" in body
    if team:
        body.setdefault("team", team)
    return replace(document, body=body, defaults=layers[::-1], has_team=has_team)


def _merged(shared: dict[str, Any], own: dict[str, Any], path: str = "") -> dict[str, Any]:
    """Merge objects by key. Null removes a shared value, and a target of another type inherits nothing."""
    if path == ".target" and "type" in shared and own.get("type", shared["type"]) != shared["type"]:
        return own
    merged = own | {name: value for name, value in shared.items() if name not in own}
    for name in own.keys() & shared.keys():
        if own[name] is None:
            del merged[name]
        elif isinstance(own[name], dict) and isinstance(shared[name], dict):
            merged[name] = _merged(shared[name], own[name], f"{path}.{name}")
    return merged


def duplicates(documents: Sequence[Document]) -> dict[int, Invalid]:
    """Return an error for each document, by its index, that uses the name or former name of another."""
    first: dict[object, Document] = {}
    errors: dict[int, Invalid] = {}
    for field, message in (
        ("name", "duplicate {kind}, already defined in {place}"),
        ("renamed_from", "is also used in {place}; apply the rename alone, then remove this field"),
    ):
        for number, document in enumerate(documents):
            kind, key = kind_of(document), key_of(document, field)
            if key and (other := first.setdefault((kind, key), document)) is not document:
                errors.setdefault(
                    number, Invalid.of_field(field, message.format(kind=kind.lower(), place=other.at("")))
                )
    return errors


def used_teams(documents: Iterable[Document]) -> Counter[str]:
    """Return the number of jobs and groups of each team."""
    return Counter(key[0] for document in documents if (key := key_of(document)) and key[0])


def misspellings(used: Counter[str], known: Collection[str]) -> Iterator[tuple[str, Invalid]]:
    """Yield each unknown team whose name resembles a known or a more often used one, with its error."""
    accepted = [DEFAULT_TEAM, *sorted(known)]
    for team, _ in used.most_common():
        if team not in accepted and (similar := resembled_team(team, accepted)):
            yield team, misspelled_team(team, similar)
        else:
            accepted.append(team)
