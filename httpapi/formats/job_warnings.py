"""Warnings about a job that is valid, but probably not what its author meant. The CLI uses this module too."""

import re
from collections.abc import Sequence
from typing import Any

import msgspec

from executor.base.secret_refs import is_secret_name
from executor.base.text import url_head
from node.base.day_fields import day_field_warnings
from node.interface.placeholders import Credential

SECRET_IN_ARGS = (
    "args contains ${secret:...}, which is sent as literal text. "
    "To send a secret, refer to it in the target, such as in a header, the body or a variable."
)
NOT_ENCRYPTED = "looks like a credential. It is stored unencrypted, and cannot be read back."


def job_warnings(args: Any, schedule: str | Sequence[str] | None) -> list[str]:
    """Return the warnings about a job. `args` is a JSON value or its encoding."""
    encoded = args if isinstance(args, bytes) else msgspec.json.encode(args)
    warnings = [SECRET_IN_ARGS] if b"${secret:" in encoded else []
    return [*warnings, *day_field_warnings(schedule)] if schedule else warnings


def credential_warning(credential: Credential) -> str:
    """Return the offer to store a credential as a secret, in a way that its field accepts."""
    field, name = credential.keys[1], secret_name_for(credential)
    reference = f"${{secret:{name}}}"
    if field in ("job_template", "oauth2"):
        instead = "a Kubernetes Secret" if field == "job_template" else "oauth2.client_secret"
        return f"{credential.path} {NOT_ENCRYPTED} Use {instead} instead."
    use = f"write {reference} in its place"
    if field in ("argv", "command", "entrypoint"):
        use = f"pass {reference} in a variable of target.env"
    elif credential.keys == ("target", "url") and "@" in url_head(credential.value):
        use = f"send the header `Authorization: Basic {reference}`, with USER:PASSWORD in base64 as the secret"
    elif credential.keys == ("notify", "url"):
        use = f"write {reference} in place of the token in its path"
    return f"{credential.path} {NOT_ENCRYPTED} To encrypt it, run `horae secret set {name}` and {use}."


def secret_name_for(credential: Credential) -> str:
    """Return a name for its secret after its header or variable, or else NAME."""
    name = re.sub(r"[^a-z0-9]+", "-", credential.name.lower()).strip("-")
    return name if is_secret_name(name) else "NAME"
