"""The contexts file, which stores named cluster connections and the current context."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click
lazy import tomlkit

from horae.cli.support.home import xdg_directory
from node.base.text import MissingFile, UnreadableText, read_toml
from raftlog.base.files import replace_file

HEADER = "# Written by `horae context`; precedence: --server, --context, HORAE_URL, HORAE_CONTEXT, `current`.\n"
KEYS = ("current", "contexts")
CONTEXT_KEYS = ("servers", "token_file", "ca_file", "session")
TEXT_KEYS = CONTEXT_KEYS[1:]


@dataclass(frozen=True, kw_only=True)
class Context:
    """Connection settings for one cluster. Servers are tried in order."""

    name: str
    servers: tuple[str, ...]
    token_file: str | None = None
    ca_file: str | None = None
    session: str | None = field(default=None, repr=False)
    """The token from `horae login`. It takes precedence over `token_file`."""


@dataclass(frozen=True, kw_only=True)
class Contexts:
    current: str | None = None
    known: Mapping[str, Context] = frozendict()

    def serving(self, servers: str, selected: str | None = None) -> Context | None:
        """Return a context with all these addresses, preferably the chosen one, or else one with a session."""
        wanted = {(one if "://" in one else f"http://{one}").rstrip("/") for one in map(str.strip, servers.split(","))}
        found = [context for context in self.known.values() if wanted <= set(context.servers)]
        preferred = selected or self.current
        return max(found, key=lambda context: (context.name == preferred, bool(context.session)), default=None)

    def named(self, name: str) -> Context:
        """Return the named context. Raises UsageError with the closest match if it does not exist."""
        if name in self.known:
            return self.known[name]
        near = get_close_matches(name, list(self.known), n=1)
        hint = f"; did you mean {near[0]!r}?" if near else "; see `horae context list`."
        raise click.UsageError(f"Unknown context {name!r}{hint}")


def contexts_path() -> Path:
    """Return the path of the contexts file, following the XDG Base Directory specification."""
    return xdg_directory("XDG_CONFIG_HOME", ".config") / "contexts.toml"


def read_cluster_id(name: str) -> str:
    """Return the ID of the cluster that a context has connected to, or "" if it has not."""
    with suppress(OSError, UnicodeDecodeError):
        return _cluster_id_path(name).read_text().strip()
    return ""


def write_cluster_id(name: str, cluster_id: str) -> None:
    """Store a context's cluster ID, or forget it if it is "". Raises UsageError."""
    if cluster_id != read_cluster_id(name):
        _write_private(_cluster_id_path(name), cluster_id)


def _cluster_id_path(name: str) -> Path:
    """Return a file of its own, because any command may write it, and must not undo a change to the contexts."""
    return contexts_path().with_name("clusters") / f"{quote(name, safe='')}.id"


def read_contexts(path: Path) -> Contexts:
    """Read the contexts file; a missing file counts as empty. Raises UsageError if it is invalid."""
    try:
        values = read_toml(path)
    except MissingFile:
        return Contexts()
    except UnreadableText as error:
        raise click.UsageError(f"{path}: {error}") from None
    _reject_unknown_keys(path, values, KEYS, "")
    current, tables = values.get("current"), values.get("contexts", {})
    if not isinstance(tables, dict) or not all(isinstance(table, dict) for table in tables.values()):
        raise click.UsageError(f"{path}: contexts must be tables, such as [contexts.prod]")
    known = {name: _context(path, name, table) for name, table in tables.items()}
    if current is not None and (not isinstance(current, str) or current not in known):
        raise click.UsageError(f"{path}: current context {current!r} is not defined")
    return Contexts(current=current, known=known)


def _context(path: Path, name: str, table: Mapping[str, Any]) -> Context:
    _reject_unknown_keys(path, table, CONTEXT_KEYS, f"contexts.{name}.")
    servers = table.get("servers")
    if not isinstance(servers, list) or not servers or not all(isinstance(item, str) for item in servers):
        raise click.UsageError(f'{path}: contexts.{name}.servers must be a list such as ["http://127.0.0.1:8101"]')
    for key in TEXT_KEYS:
        if not isinstance(table.get(key), str | None):
            raise click.UsageError(
                f"{path}: contexts.{name}.{key} must be a {'string' if key == 'session' else 'path'}"
            )
    return Context(name=name, servers=tuple(servers), **{key: table.get(key) for key in TEXT_KEYS})


def _reject_unknown_keys(path: Path, values: Mapping[str, Any], known: tuple[str, ...], prefix: str) -> None:
    for name in values:
        if name not in known:
            near = get_close_matches(name, known, n=1)
            hint = f"; did you mean {near[0]!r}?" if near else f"; valid keys are {', '.join(known)}"
            raise click.UsageError(f"{path}: unknown key {prefix}{name}{hint}")


def write_contexts(path: Path, contexts: Contexts) -> None:
    """Write the contexts file atomically with mode 0600. Raises UsageError."""
    tables = {
        name: {key: value for key in CONTEXT_KEYS if (value := getattr(context, key)) is not None}
        for name, context in contexts.known.items()
    }
    current = {} if contexts.current is None else {"current": contexts.current}
    _write_private(path, HEADER + tomlkit.dumps(current | {"contexts": tables}))


def replace_servers(members: Sequence[str], *, removed: Sequence[str] = (), added: Sequence[str] = ()) -> None:
    """Update the contexts that list a cluster's nodes. `members` are their URLs after the change. Raises UsageError."""
    contexts = read_contexts(contexts_path())
    known = dict(contexts.known)
    for name, context in known.items():
        if ({*members, *removed} - {*added}).intersection(context.servers):
            servers = dict.fromkeys(url for url in (*context.servers, *added) if url not in removed)
            known[name] = replace(context, servers=tuple(servers or members or context.servers))
    if known != contexts.known:
        write_contexts(contexts_path(), replace(contexts, known=known))


def _write_private(path: Path, text: str) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path.resolve(), text.encode())
    except UnicodeEncodeError:
        raise click.UsageError(f"{path}: cannot store a name or path that is not valid UTF-8; rename it") from None
    except OSError as error:
        raise click.UsageError(f"{path}: cannot write file: {error.strerror or error}") from None
