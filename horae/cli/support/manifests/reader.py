"""Reading of files, directories and standard input into documents."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from horae.cli.support.manifests.document import Document, Lines, ManifestError
from horae.cli.support.manifests.files import EXTENSIONS, STANDARD_INPUT, manifest_files, read_text
from horae.cli.support.manifests.json_parser import parse_json
from horae.cli.support.manifests.values import KUBECTL, InvalidSyntax, InvalidValues, job_shape, typed
from horae.cli.support.manifests.yaml_parser import parse_yaml

LIST_NAMES = frozenset({"items", "next_cursor"})
"""Top-level keys of `horae job list -o yaml`, whose output is accepted as a list of jobs."""


def read_manifests(
    places: Sequence[str], *, is_recursive: bool = False, is_kubernetes: bool = False, may_be_empty: bool = True
) -> tuple[list[Document], list[str]]:
    """Read files, directories and standard input. Return the documents, and the errors of the unreadable files.

    With `is_kubernetes`, scalars are read as kubectl reads them, and a List is replaced by its items. Without
    `may_be_empty`, a file without any value is an error, because a failed command may have written it.
    """
    documents: list[Document] = []
    errors: list[str] = []
    for place in places:
        try:
            files = manifest_files(place, is_recursive)
        except ManifestError as error:
            errors.append(str(error))
            continue
        if not files:
            errors.append(f"{place}: directory has no files ending in {', '.join(EXTENSIONS)}")
        for file in files:
            try:
                documents += _read_file(file, is_kubernetes, may_be_empty)
            except ManifestError as error:
                errors += error.args
            except MemoryError:
                errors.append(f"{file}: there is not enough memory to read the file; split it")
    return documents, errors


def _read_file(file: str, is_kubernetes: bool, may_be_empty: bool) -> list[Document]:
    """Return all documents of a file, or raise ManifestError with a message for each wrong value."""
    parsed = _parse(file)
    if not parsed and not may_be_empty:
        raise ManifestError(f"{file}: file is empty; to prune its jobs, delete it or write [] in it")
    shape = KUBECTL if is_kubernetes else job_shape()
    documents: list[Document] = []
    errors: list[str] = []
    for whole in parsed:
        for document in _items(whole, is_kubernetes):
            try:
                documents.append(replace(document, body=typed(document.body, shape)))
            except InvalidValues as invalid:
                errors += [f"{document.at(path)}: {message}" for path, message in invalid.problems]
    if errors:
        raise ManifestError(*errors)
    return documents


def _parse(file: str) -> list[Document]:
    text = read_text(file)
    is_json = file.lower().endswith(".json") or (file == STANDARD_INPUT and text.lstrip()[:1] in ("{", "["))
    try:
        bodies = enumerate(parse_json(text) if is_json else parse_yaml(text), 1)
        return [Document(file=file, place=str(number), body=body, lines=lines) for number, (body, lines) in bodies]
    except InvalidSyntax as error:
        where = file if error.line is None else f"{file}:{error.line}"
        raise ManifestError(f"{where}: {error}") from None


def _items(whole: Document, is_kubernetes: bool) -> Iterator[Document]:
    """Yield the items of a list as documents, or else the document itself."""
    items, prefix = _listed(whole.body, is_kubernetes)
    if items is None:
        yield whole
        return

    def lines_of(index: int) -> Lines:
        return whole.lines().nearest(f"{prefix}[{index}]")[0]

    for index, item in enumerate(items):
        yield replace(whole, place=f"{whole.place}[{index}]", body=item, lines=partial(lines_of, index))


def _listed(body: Any, is_kubernetes: bool) -> tuple[list[Any] | None, str]:
    if isinstance(body, list):
        return body, ""
    if isinstance(body, dict) and isinstance(body.get("items"), list):
        is_list = set(body) <= LIST_NAMES if not is_kubernetes else str(body.get("kind", "")).endswith("List")
        if is_list:
            return body["items"], "items"
    return None, ""
