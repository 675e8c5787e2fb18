"""Resolve server addresses, token and CA: from flags, the environment, contexts and the local member, in that order."""

import os
from collections.abc import Callable
from typing import NamedTuple
lazy import ssl

import click
from click.core import ParameterSource

from horae.cli.support.contexts import Context, contexts_path, read_cluster_id, read_contexts
from horae.cli.support.home import expand_home
from horae.cli.support.member import Member, own_member
from node.base.text import UnreadableText, read_secret_text

DEFAULT_SERVER = "http://127.0.0.1:8101"
TOKEN_VARIABLE = "HORAE_TOKEN"
CA_VARIABLE = "HORAE_CACERT"
LOGIN_ORIGIN = "`horae login`"
DEFAULT_ORIGIN = "the default"
_FLAG = "horae.context"
_CHOICE = "horae.choice"
_SIGNING_IN = "horae.signing_in"


class Servers(NamedTuple):
    """The server addresses of a command and the source they came from."""

    servers: str
    origin: str
    context: Context | Member | None = None


def choose_context(context: click.Context, parameter: click.Parameter, name: str | None) -> None:
    """Save the context name from `horae --context` or HORAE_CONTEXT, so that subcommands can read it."""
    if name:
        is_flag = context.get_parameter_source(parameter.name or "") is ParameterSource.COMMANDLINE
        context.meta[_FLAG] = (name, is_flag)


def selected_context_name() -> str | None:
    """Return the name from `horae --context` or HORAE_CONTEXT, if any."""
    name: str | None = click.get_current_context().meta.get(_FLAG, (None, False))[0]
    return name


def choose_server(context: click.Context, parameter: click.Parameter, value: str | None) -> str:
    """Return the comma-separated server addresses. Raises UsageError for an unknown context."""
    name, is_flag = context.meta.get(_FLAG, (None, False))
    source = context.get_parameter_source(parameter.name or "")
    if value and (source is ParameterSource.COMMANDLINE or not is_flag):
        choice = Servers(value, "--server" if source is ParameterSource.COMMANDLINE else "HORAE_URL")
    else:
        choice = _of_context(name, "--context" if is_flag else "HORAE_CONTEXT")
    context.meta[_CHOICE] = choice
    return choice.servers


def _of_context(name: str | None, source: str) -> Servers:
    path = contexts_path()
    contexts = read_contexts(path)
    if name is None and contexts.current is None:
        if (member := own_member()) is not None:
            return Servers(",".join(member.servers), str(member.config), member)
        return Servers(DEFAULT_SERVER, DEFAULT_ORIGIN)
    chosen = contexts.named(name or contexts.current or "")
    origin = f"context {chosen.name} in {path}" + ("" if name is None else f" (selected by {source})")
    return Servers(",".join(chosen.servers), origin, chosen)


def current_servers() -> Servers | None:
    """Return the servers of the running command, or None if it has no --server option."""
    context = click.get_current_context(silent=True)
    choice = None if context is None else context.meta.get(_CHOICE)
    return choice if isinstance(choice, Servers) else None


def login_context() -> Context | None:
    """Return the context of the running command's servers, even if a flag names them."""
    source = _credentials()
    return source if isinstance(source, Context) else None


def _credentials() -> Context | Member | None:
    """Return the source of the running command's token and CA."""
    if (choice := current_servers()) is None:
        return None
    try:
        return choice.context or _credentials_for(choice.servers)
    except click.UsageError:
        return None  # --server must work while the contexts file is invalid.


def _credentials_for(servers: str) -> Context | Member | None:
    """Return the source that lists these addresses, or whose own CA will verify those that it does not list."""
    contexts = read_contexts(contexts_path())
    if (listing := contexts.serving(servers, selected_context_name())) is not None:
        return listing
    addresses = {one.strip().rstrip("/") for one in servers.split(",")} - {""}
    name, member = selected_context_name() or contexts.current, own_member()
    default = member if name is None else contexts.known.get(name)
    sources = [source for source in (default, *contexts.known.values(), member) if source is not None]
    candidates = [source for source in sources if not addresses.isdisjoint(source.servers)]
    # Whoever brings a token or signs in may mean another cluster, which the default's CA would reject.
    is_own_identity = _variable(TOKEN_VARIABLE) or click.get_current_context().meta.get(_SIGNING_IN)
    if default is not None and not is_own_identity:
        candidates.append(default)
    return next((source for source in candidates if _verifies(source, addresses - set(source.servers))), None)


def _verifies(source: Context | Member, addresses: set[str]) -> bool:
    """Return whether a request reaches these addresses only after the source's own CA has verified them."""
    if source.ca_file is None or not all(address.startswith("https://") for address in addresses):
        return False
    used = _variable(CA_VARIABLE) or source.ca_file
    return expand_home(used).resolve() == expand_home(source.ca_file).resolve()


def start_signing_in() -> None:
    """Make the running command treat servers that no context lists as a new cluster."""
    click.get_current_context().meta[_SIGNING_IN] = True


def current_cluster_id() -> tuple[str, Context | None]:
    """Return the ID of the expected cluster, or "" for any, and the context that remembers it."""
    if cluster_id := _variable("HORAE_CLUSTER_ID"):
        return cluster_id, None
    context = login_context()
    return read_cluster_id(context.name) if context else "", context


def current_token() -> tuple[str | None, str]:
    """Return the API token and its source. Raises UsageError if the token file is unreadable.

    A context's token is sent only to that context's servers, and to those that its own CA file verifies.
    """
    token = _variable(TOKEN_VARIABLE)
    if token:
        return token, TOKEN_VARIABLE
    if isinstance(context := _credentials(), Member):
        return context.token(), str(context.secret_file)
    if context is not None and context.session:
        return context.session, LOGIN_ORIGIN
    if context is None or context.token_file is None:
        return None, "nowhere"
    path = expand_home(context.token_file)
    try:
        text = read_secret_text(path)
    except UnreadableText as error:
        raise click.UsageError(f"Cannot read the token file of context {context.name}: {path}: {error}") from None
    return text or None, str(path)


def token_renewal() -> Callable[[], str] | None:
    """Return the function that derives the current token anew, if it is one that expires within minutes."""
    source = None if _variable(TOKEN_VARIABLE) else _credentials()
    return source.token if isinstance(source, Member) else None


def _variable(name: str) -> str:
    return os.environ.get(name, "").strip()


server_option = click.option(
    "--server",
    envvar="HORAE_URL",
    show_envvar=True,
    callback=choose_server,
    help="Comma-separated API addresses, tried in order. [default: from the context, this machine's member, or "
    f"{DEFAULT_SERVER}]",
)


def current_ca_file() -> str | None:
    """Return the configured CA file, or None for the system CAs."""
    source = _credentials()
    return _variable(CA_VARIABLE) or (source.ca_file if source else None)


def current_tls() -> ssl.SSLContext | None:
    """Return a TLS context for the configured CA file, or None for the system CAs. Raises UsageError."""
    file = current_ca_file()
    if file is None:
        return None
    try:
        return ssl.create_default_context(cafile=expand_home(file))
    except (OSError, ssl.SSLError) as error:
        reason = error.strerror if not isinstance(error, ssl.SSLError) else "no PEM certificates found"
        raise click.UsageError(f"Cannot load CA file {file}: {reason}") from None
