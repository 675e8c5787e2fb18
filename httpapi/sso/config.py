"""The file of --sso-config: the OpenID Connect providers, and the rules that turn their claims into roles."""

import ssl
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import msgspec

from httpapi.formats.decode import build
from node.base.config import ConfigError, is_loopback
from node.base.names import identifier_error
from node.base.text import UnreadableText, read_secret_text, read_toml
from node.interface.errors import Invalid
from statemachine.model.limits import TEAM_LENGTH_MAX
from statemachine.model.records import ALL_TEAMS, ROLES, Role

Claims = Mapping[str, Any]


class Rule(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A role in a team, or in ALL_TEAMS, for everyone whose claims have all the values in `match`."""

    match: dict[str, str]
    team: str
    role: Role

    def matches(self, claims: Claims) -> bool:
        return all(
            any(
                value.startswith(wanted[:-1]) if wanted.endswith("*") else value == wanted
                for value in _values(claims, name)
            )
            for name, wanted in self.match.items()
        )


class ProviderConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One issuer. With `client_id`, people sign in through it. With `audience`, its JWTs are bearer tokens."""

    issuer: str
    client_id: str | None = None
    client_secret_file: str | None = None
    scopes: str = "openid email profile"
    audience: str | None = None
    ca_file: str | None = None
    rules: list[Rule]

    def roles_of(self, claims: Claims) -> dict[str, Role]:
        """Return the highest role in each team, without the roles that the one in ALL_TEAMS includes."""
        roles: dict[str, Role] = {}
        for rule in sorted(self.rules, key=lambda rule: (-ROLES.index(rule.role), rule.team != ALL_TEAMS)):
            if ALL_TEAMS not in roles and rule.matches(claims):
                roles.setdefault(rule.team, rule.role)
        return dict(sorted(roles.items()))


class _File(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    providers: list[ProviderConfig]


def _values(claims: Claims, name: str) -> list[str]:
    """Return the strings in a claim. A name such as `realm_access.roles` selects a nested one."""
    if name == "email" and claims.get("email_verified") not in (True, "true"):
        return []  # Some providers let a user enter any address.
    value: Any = claims
    for part in [name] if name in claims else name.split("."):
        value = value.get(part) if isinstance(value, Mapping) else None
    return [item for item in (value if isinstance(value, list) else [value]) if isinstance(item, str)]


def is_secure_url(url: str) -> bool:
    """Return whether a URL uses HTTPS, or HTTP on loopback, and has no credentials."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    if not parts.hostname or "@" in parts.netloc:
        return False
    return parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.hostname))


def read_providers(path: Path) -> list[ProviderConfig]:
    """Read and validate the file. Relative paths in it start at its directory. Raise ConfigError."""

    def resolved(provider: ProviderConfig) -> ProviderConfig:
        files = {name: file for name in ("client_secret_file", "ca_file") if (file := getattr(provider, name))}
        return msgspec.structs.replace(provider, **{name: str(path.parent / file) for name, file in files.items()})

    try:
        providers = list(map(resolved, build(_File, read_toml(path)).providers))
    except UnreadableText as error:
        errors = [str(error)]
    except Invalid as error:
        errors = [f"{field.path}: {field.message}" for field in error.errors] or [str(error)]
    else:
        errors = [] if providers else ["providers: must not be empty"]
        for number, provider in enumerate(providers):
            errors += [f"providers[{number}].{message}" for message in _errors(provider, providers[:number])]
    if errors:
        raise ConfigError(f"sso-config {path}: " + "\n  ".join(errors))
    return providers


def _errors(provider: ProviderConfig, earlier: list[ProviderConfig]) -> Iterator[str]:
    if not is_secure_url(provider.issuer):
        yield "issuer: must be an https:// URL, such as https://login.example.com"
    if any(other.issuer == provider.issuer for other in earlier):
        yield "issuer: is listed twice; merge the two entries"
    if not provider.client_id and not provider.audience:
        yield "client_id: set it to let people sign in, or set audience to accept JWTs"
    if provider.client_id and any(other.client_id for other in earlier):
        yield "client_id: people sign in through one provider; remove it from the others"
    if "openid" not in provider.scopes.split():
        yield "scopes: must include openid, separated by spaces"
    try:
        if provider.client_secret_file:
            read_secret_text(Path(provider.client_secret_file))
    except UnreadableText as error:
        yield f"client_secret_file: cannot read file: {error}"
    try:
        if provider.ca_file:
            ssl.create_default_context(cafile=provider.ca_file)
    except OSError:
        yield "ca_file: must be a readable file of PEM certificates"
    if not provider.rules:
        yield "rules: must not be empty, or nobody has a role"
    for number, rule in enumerate(provider.rules):
        if not rule.match:
            yield f'rules[{number}].match: must name a claim, such as {{ groups = "billing" }}'
        if any("*" in value[:-1] for value in rule.match.values()):
            yield f"rules[{number}].match: * is allowed only at the end of a value"
        if rule.team != ALL_TEAMS and (message := identifier_error(rule.team, TEAM_LENGTH_MAX)):
            yield f'rules[{number}].team: {message}, or be "*" for all teams'
