"""Validation of container and command targets, when a job is created and again before each attempt."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from executor.base.environment import VARIABLES_MAX, variable_error
from executor.base.secret_refs import FieldError, is_placeholder
from executor.process.allow_list import USER_NAME, VOLUME_NAME, is_plain_path

ARGUMENTS_MAX = 128
ARGUMENT_CHARS_MAX = 8192
IMAGE_CHARS_MAX = 512
PATH_CHARS_MAX = 4095

_COMPONENT = r"[a-z0-9]+(?:(?:__|[._]|-+)[a-z0-9]+)*"
_HOST = r"[A-Za-z0-9][A-Za-z0-9.-]*(?::\d{1,5})?"
"""Never matches `..`, because the image name becomes part of a Docker API path."""
_IMAGE = re.compile(
    rf"(?:{_HOST}/)?{_COMPONENT}(?:/{_COMPONENT})*(?::\w[\w.-]{{0,127}})?(?:@sha256:[0-9a-f]{{64}})?", re.ASCII
)
_NETWORK = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")
_CONTAINER_USER = re.compile(rf"{USER_NAME.pattern}(?::{USER_NAME.pattern})?")


class Mount(NamedTuple):
    source: str
    """An absolute path on the node, or the name of a volume."""
    path: str
    is_read_only: bool


def parse_mount(text: str) -> Mount:
    """Parse SOURCE:PATH[:ro|:rw], as `docker run -v` does. Raises ValueError."""
    source, _, rest = text.partition(":")
    path, _, mode = rest.partition(":")
    if not path or mode not in ("", "ro", "rw"):
        raise ValueError("must be SOURCE:PATH or SOURCE:PATH:ro, such as /srv/reports:/reports:ro")
    if not is_plain_path(source) and not VOLUME_NAME.fullmatch(source):
        raise ValueError("must start with a volume name, or an absolute path without ..")
    if not is_plain_path(path) or not path.strip("/."):
        raise ValueError("must have an absolute path in the container, other than / and without ..")
    return Mount(source, path, mode == "ro")


def check_container(target: Mapping[str, Any]) -> Iterator[FieldError]:
    """Yield the errors in a container target."""
    image = target.get("image")
    if not isinstance(image, str) or not image:
        yield "target.image", "is missing; use an image such as registry.example/report:1.4"
    elif len(image) > IMAGE_CHARS_MAX or not _IMAGE.fullmatch(image):
        yield "target.image", "is not a valid image; use [host/]name[:tag][@sha256:…] in lower case, as for docker pull"
    entrypoint = target.get("entrypoint") or ()
    yield from _check_arguments("target.entrypoint", entrypoint)
    yield from _check_arguments("target.command", target.get("command") or (), preceding=entrypoint)
    yield from _check_variables(target.get("env") or {})
    network = target.get("network")
    if network is not None and not (isinstance(network, str) and _NETWORK.fullmatch(network)):
        # This also rejects container:ID, which would join another container's network.
        yield "target.network", "must be none, bridge, host, or the name of a Docker network"
    if (user := target.get("user")) is not None and not _CONTAINER_USER.fullmatch(user):
        yield "target.user", "must be USER or USER:GROUP by name or id, such as app or 1000:1000"
    yield from _check_directory("target.workdir", target.get("workdir"))
    for number, mount in enumerate(target.get("mounts") or ()):
        try:
            parse_mount(mount)
        except ValueError as error:
            yield f"target.mounts[{number}]", str(error)
    if (auth := target.get("registry_auth")) is not None and ":" not in auth and not is_placeholder(auth):
        yield "target.registry_auth", "must expand to USER:PASSWORD; write USER:${secret:NAME}"


def check_command(target: Mapping[str, Any]) -> Iterator[FieldError]:
    """Yield the errors in a command target."""
    argv = target.get("argv") or ()
    if not argv or not argv[0]:
        yield "target.argv", 'must start with a program; use a list such as ["/usr/bin/rsync", "-a", "/from", "/to"]'
    yield from _check_arguments("target.argv", argv)
    yield from _check_variables(target.get("env") or {})
    yield from _check_directory("target.cwd", target.get("cwd"))
    if (user := target.get("user")) is not None and not USER_NAME.fullmatch(user):
        yield "target.user", "must be the name of a user on the node, such as www-data"


def _check_directory(path: str, directory: str | None) -> Iterator[FieldError]:
    if directory is not None and (directory[:1] != "/" or "\0" in directory or len(directory) > PATH_CHARS_MAX):
        yield path, "must be an absolute path, such as /srv/reports"


def _check_arguments(path: str, arguments: Any, *, preceding: Any = ()) -> Iterator[FieldError]:
    if isinstance(arguments, str):
        yield path, "must be a list of arguments"
        return
    if len(arguments) > ARGUMENTS_MAX - len(preceding):
        yield path, f"has more than {ARGUMENTS_MAX} arguments"
        return
    for number, argument in enumerate(arguments):
        if len(argument) > ARGUMENT_CHARS_MAX:
            yield f"{path}[{number}]", f"is longer than {ARGUMENT_CHARS_MAX} characters"
        elif "\0" in argument:
            yield f"{path}[{number}]", "contains a NUL byte"


def _check_variables(env: Mapping[str, Any]) -> Iterator[FieldError]:
    if len(env) > VARIABLES_MAX:
        yield "target.env", f"has more than {VARIABLES_MAX} variables"
        return
    for name, value in env.items():
        error = variable_error(name, value)
        if error is not None:
            yield f"target.env.{name}", error
