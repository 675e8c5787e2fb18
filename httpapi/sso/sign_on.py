"""Single sign-on on one node: its providers, the callers that their claims describe, and the browser's cookies."""

from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import Literal

import msgspec
from aiohttp import web
from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric

from httpapi.formats.problem import SAFE_METHODS, Forbidden
from httpapi.framework.proxy import PROXY
from httpapi.sso.config import Claims, ProviderConfig
from node.interface.access import JWT_PREFIX, PERSON_PREFIX, Caller
from node.interface.errors import Unauthorized
from node.interface.explanations import Finding, warning
from statemachine.model.limits import NAME_LENGTH_MAX, TIME_MS_MAX
lazy from httpapi.sso.provider import Provider, read_unverified

SESSION_COOKIE = "horae-session"


class SignOn:
    """The configured providers, if any. `login` is the one through which people sign in."""

    def __init__(self, providers: Sequence[Provider] = ()) -> None:
        self.providers = providers
        self.login = next((provider for provider in providers if provider.config.client_id), None)

    async def authenticate(self, text: str) -> Caller:
        """Return the caller of a JWT bearer token. Raise Unauthorized, Forbidden or ProviderUnavailable."""
        issuer = read_unverified(text)[1].get("iss")
        for provider in self.providers:
            if provider.config.audience and provider.config.issuer == issuer:
                return caller_of(provider.config, await provider.verify(text), JWT_PREFIX)
        raise Unauthorized("The JWT's issuer (iss) is not a provider that has an audience in --sso-config.")

    def findings(self, node: str) -> Iterable[Finding]:
        """Yield a finding for each provider that this node cannot use."""
        remedy = "Check the provider and --sso-config. Jobs, API tokens and existing sessions keep working."
        for one in self.providers:
            if one.problem:
                message = f"Node {node} cannot use the provider {one.config.issuer}: {one.problem}."
                yield warning("sso_unavailable", message, remedy, node)

    def digest(self) -> str:
        """Return a digest of the settings that all members must share."""
        configs = (provider.config for provider in self.providers)
        shared = [(one.issuer, one.client_id, one.scopes, one.audience, one.rules) for one in configs]
        return sha256(msgspec.json.encode(shared)).hexdigest()[:8]

    def metrics_text(self) -> bytes:
        """Return the metrics in Prometheus text format."""
        return generate_latest(self) if self.providers else b""

    def collect(self) -> Iterable[Metric]:
        """Yield the metrics. `generate_latest` calls this."""
        text = "With --sso-config, 1 if this node's last check of the identity provider succeeded."
        metric = GaugeMetricFamily("horae_sso_provider_up", text, labels=["issuer"])
        for provider in self.providers:
            metric.add_metric([provider.config.issuer], provider.problem is None)
        yield metric


SIGN_ON = web.AppKey("sign_on", SignOn)


def caller_of(config: ProviderConfig, claims: Claims, prefix: str = PERSON_PREFIX) -> Caller:
    """Return the caller that verified claims describe. Raise Forbidden if no rule gives it a role."""
    # Only the provider that people sign in through may name a person.
    has_email = config.client_id and claims.get("email") and claims.get("email_verified", True) in (True, "true")
    name = "".join(c if c.isprintable() else "?" for c in str(claims["email" if has_email else "sub"]))
    roles = config.roles_of(claims)
    if not roles and _lacks_groups(claims):
        raise Forbidden(
            f"{name} has no role in Horae, because the provider left out their groups, as Entra ID does above 200. "
            "Ask an admin to send only the groups that are assigned to the application, or to match on its roles."
        )
    if not roles:
        raise Forbidden(
            f"{name} has no role in Horae, because no rule in --sso-config matches. Ask an admin for access. "
            f"The provider sent these claims: {', '.join(sorted(claims))}."
        )
    return Caller.with_roles(
        roles,
        caller_id=prefix + sha256(msgspec.json.encode((config.issuer, claims["sub"]))).hexdigest()[:24],
        name=(prefix + name)[:NAME_LENGTH_MAX],
        expires_ms=int(min(claims["exp"] * 1000, TIME_MS_MAX)),
    )


def _lacks_groups(claims: Claims) -> bool:
    """Return whether the provider refers to the groups instead of listing them."""
    elsewhere = claims.get("_claim_names")
    is_referred_to = bool(claims.get("hasgroups")) or (isinstance(elsewhere, dict) and "groups" in elsewhere)
    return is_referred_to and "groups" not in claims


def base_url(request: web.Request) -> str:
    """Return the URL at which the browser reaches the API. The provider redirects only to a registered one."""
    return request.app[PROXY].public_url or f"{request.scheme}://{request.host}"


def get_cookie(request: web.Request, name: str) -> str:
    """Return the value that `set_cookie` stored, or ""."""
    return request.cookies.get(_cookie_prefix(request) + name, "")


def set_cookie(
    request: web.Request,
    response: web.Response,
    name: str,
    value: str,
    max_age_s: int,
    same_site: Literal["Strict", "Lax"] = "Strict",
) -> None:
    """Set a cookie that scripts cannot read. A `max_age_s` of 0 deletes it."""
    prefix, path = _cookie_prefix(request), request.app[PROXY].prefix or "/"
    response.set_cookie(
        prefix + name, value, max_age=max_age_s, path=path, secure=bool(prefix), httponly=True, samesite=same_site
    )


def _cookie_prefix(request: web.Request) -> str:
    """Return the strictest prefix that browsers accept. `__Host-` stops other subdomains from setting the cookie."""
    if not base_url(request).startswith("https:"):
        return ""
    return "__Secure-" if request.app[PROXY].prefix else "__Host-"


def session_token(request: web.Request) -> str:
    """Return the token in the session cookie, or "". Raise Forbidden if another site may have caused the request."""
    token = get_cookie(request, SESSION_COOKIE) if "Cookie" in request.headers else ""
    # SameSite admits other ports and subdomains. middleware/origin_check.py has checked the value of Origin.
    is_foreign = request.headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin")
    if token and (is_foreign or (request.method not in SAFE_METHODS and "Origin" not in request.headers)):
        raise Forbidden("The session cookie is valid only in the dashboard's own requests. Send a bearer token.")
    return token
