"""Sign-in and sign-out. The dashboard and the CLI use the same authorization code flow with PKCE.

The client keeps the verifier, in a cookie or in memory, so any node can finish a sign-in that another one started.

The CLI does not use the device grant, because many providers do not offer it to a web client.
"""

import html
import math
import re
import secrets
from dataclasses import replace
from typing import Annotated
from urllib.parse import quote, unquote

import msgspec
from aiohttp import web

from httpapi.formats import render
from httpapi.formats.operations import Response
from httpapi.formats.problem import TooMany
from httpapi.formats.responses import LoginOptionsResponse, LoginStartedResponse, TokenCreatedResponse
from httpapi.framework import scopes
from httpapi.framework.proxy import client_address, public_path
from httpapi.framework.respond import json_response
from httpapi.framework.routing import Routes
from httpapi.middleware.authorization import record_denial
from httpapi.middleware.rate_limit import RateLimit, client_of, loop_time_s
from httpapi.routes.ui import UI_POLICY
from httpapi.sso.sign_on import SESSION_COOKIE, SIGN_ON, base_url, caller_of, get_cookie, set_cookie
from node.interface.access import CALLER
from node.interface.errors import Conflict, HoraeError, NotFound, Unauthorized
from node.service.scheduler import Scheduler
from node.service.tokens import LOGIN_S, TokenCreated
from statemachine.model.fields import doc
lazy from httpapi.sso.provider import Provider

route = Routes(tag="tokens")

REDIRECT_PATH, CALLBACK_PATH = "/v1/login/redirect", "/v1/login/callback"
PENDING_COOKIE = "horae-login"
PENDING_S = 900
"""Time that a person has to sign in at the provider."""
CLI_STATE = "horae-cli"
"""The state of the CLI's sign-ins. Their callback only shows the code, which is useless without the verifier."""
_DASHBOARD_PAGE = re.compile(r"/ui(/[\w-]+)*/?(\?[!-~]*)?", re.ASCII)
PAGE_LENGTH_MAX = 1_000
_PARAMETER = re.compile(r"[!-~]{1,4096}")


class LoginLimits:
    """Limits on sign-ins per second. Each costs requests to the provider and, if it succeeds, a Raft log entry."""

    def __init__(self) -> None:
        self.address = RateLimit(1, loop_time_s, burst=30)
        self.node = RateLimit(10, loop_time_s, burst=100)
        self.person = RateLimit(0.1, loop_time_s, burst=10)


LIMITS = web.AppKey("login_limits", LoginLimits)


class LoginBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to finish a sign-in."""

    code: Annotated[str, doc("The code that the browser shows after the sign-in.")]
    verifier: Annotated[str, doc("The value from `POST /v1/login:start`.")]
    redirect_uri: Annotated[str, doc("The value from `POST /v1/login:start`.")]


@route(
    "GET",
    "/v1/login",
    role="public",
    scope=scopes.shared,
    responses={200: Response("The dashboard's sign-in link.", LoginOptionsResponse)},
)
async def login_options(request: web.Request) -> web.Response:
    """Check whether single sign-on is configured."""
    return json_response({"url": request.app[SIGN_ON].login and base_url(request) + REDIRECT_PATH})


@route(
    "POST",
    "/v1/login:start",
    role="public",
    scope=scopes.shared,
    responses={200: Response("The page to open in a browser.", LoginStartedResponse)},
    errors=(404, 502),
)
async def start_login(request: web.Request) -> web.Response:
    """Start a sign-in from a terminal."""
    verifier, redirect_uri = secrets.token_urlsafe(32), base_url(request) + CALLBACK_PATH
    url = await _provider(request).authorization_url(verifier, CLI_STATE, redirect_uri)
    return json_response({"url": url, "verifier": verifier, "redirect_uri": redirect_uri})


@route(
    "POST",
    "/v1/login:finish",
    role="public",
    scope=scopes.shared,
    example={"code": "c0de", "verifier": "s3cret", "redirect_uri": f"https://horae.example.com{CALLBACK_PATH}"},
    responses={201: Response("The token of the new session.", TokenCreatedResponse)},
    errors=(404, 409, 502),
)
async def finish_login(api: Scheduler, request: web.Request, body: LoginBody) -> web.Response:
    """Finish a sign-in from a terminal."""
    created = await _sign_in(api, request, body.code, body.verifier, body.redirect_uri)
    return json_response(render.token(created.token, created.token.name) | {"token": created.text}, status=201)


@route(
    "POST",
    "/v1/logout",
    role="viewer",
    scope=scopes.shared,
    responses={204: Response("The session has ended on every node.")},
    errors=(409,),
)
async def logout(api: Scheduler, request: web.Request) -> web.Response:
    """End the caller's session."""
    caller = CALLER.get()
    if caller is None or caller.login_id is None:
        raise Conflict("The token does not come from a sign-in. To revoke an API token, use `horae token revoke`.")
    await api.tokens.revoke(caller.login_id)
    response = web.Response(status=204)
    set_cookie(request, response, SESSION_COOKIE, "", 0)
    return response


@route("GET", REDIRECT_PATH, role="public", scope=scopes.shared, ignore_query=True)
async def redirect(request: web.Request) -> web.Response:
    """Send the browser to the provider. The parameter `next` is the dashboard page to return to."""
    verifier, state = secrets.token_urlsafe(32), secrets.token_urlsafe(16)
    try:
        url = await _provider(request).authorization_url(verifier, state, base_url(request) + CALLBACK_PATH)
    except HoraeError as error:
        return _failure_page(request, error)
    response = web.Response(status=302, headers={"Location": url})
    pending = f"{state}:{verifier}:{quote(_dashboard_page(request.query.get('next', '')), safe='')}"
    set_cookie(request, response, PENDING_COOKIE, pending, PENDING_S, "Lax")  # The callback is a cross-site request.
    return response


@route("GET", CALLBACK_PATH, role="public", scope=scopes.shared, ignore_query=True)
async def callback(api: Scheduler, request: web.Request) -> web.Response:
    """Receive the browser from the provider, and start a session or show the code for the CLI."""
    code, state = request.query.get("code", ""), request.query.get("state", "")
    try:
        _provider(request)
        if not _PARAMETER.fullmatch(code):
            reason = re.fullmatch(r"[a-z_]{1,40}", request.query.get("error", ""))
            raise Unauthorized(f"The identity provider refused the sign-in: {reason[0] if reason else 'no code'}.")
        if state == CLI_STATE:
            text = "Paste this code into the terminal where you ran <code>horae login</code>. Never send it to anyone."
            return _page(request, "Almost signed in", f'<p>{text}</p><pre id="code">{html.escape(code)}</pre>')
        expected, verifier, page = [*get_cookie(request, PENDING_COOKIE).split(":"), "", ""][:3]
        if not expected or state != expected:
            raise Unauthorized("This sign-in has expired, was replaced by a newer one, or began in another browser.")
        created = await _sign_in(api, request, code, verifier, base_url(request) + CALLBACK_PATH)
    except HoraeError as error:
        record_denial(request, error)
        return _failure_page(request, error)
    response = web.Response(status=302, headers={"Location": public_path(request, _dashboard_page(unquote(page)))})
    set_cookie(request, response, SESSION_COOKIE, created.text, LOGIN_S)
    set_cookie(request, response, PENDING_COOKIE, "", 0)
    return response


async def _sign_in(api: Scheduler, request: web.Request, code: str, verifier: str, redirect_uri: str) -> TokenCreated:
    provider, limits, address = _provider(request), request.app[LIMITS], client_address(request)
    if not all(map(_PARAMETER.fullmatch, (code, verifier, redirect_uri))):
        raise Unauthorized("The code is not valid. Sign in again, and copy it exactly.")
    _count(limits.address, client_of(address) or "localhost")
    _count(limits.node, "")
    person = caller_of(provider.config, await provider.redeem(code, verifier, redirect_uri))
    _count(limits.person, person.caller_id)
    return await api.tokens.create_login(replace(person, address=address))


def _count(limit: RateLimit, key: str) -> None:
    if wait_s := math.ceil(limit.wait_s(key)):
        raise TooMany(f"Too many sign-ins. Retry in {wait_s} s.", retry_after_s=wait_s)


def _provider(request: web.Request) -> Provider:
    if (provider := request.app[SIGN_ON].login) is None:
        raise NotFound("Single sign-on is not configured on this node (--sso-config). Use an API token.")
    return provider


def _dashboard_page(path: str) -> str:
    """Return `path` if it is in the dashboard, or else the overview, so that a link cannot redirect to another site."""
    return path if len(path) <= PAGE_LENGTH_MAX and _DASHBOARD_PAGE.fullmatch(path) else "/ui"


def _failure_page(request: web.Request, error: HoraeError) -> web.Response:
    content = f'<p>{html.escape(str(error))}</p><p><a href="{public_path(request, "/ui")}">Go to the dashboard</a></p>'
    return _page(request, "Sign-in failed", content, error.status)


def _page(request: web.Request, title: str, content: str, status: int = 200) -> web.Response:
    assets = public_path(request, "/ui/assets")
    styles = "".join(f'<link rel="stylesheet" href="{assets}/styles/{name}.css">' for name in ("theme", "page"))
    return web.Response(
        text='<!doctype html><html lang="en"><meta name="viewport" content="width=device-width, initial-scale=1">'
        f'<title>{title} · Horae</title>{styles}<main class="login"><h1>{title}</h1>{content}</main></html>',
        status=status,
        content_type="text/html",
        headers={"Content-Security-Policy": UI_POLICY, "Referrer-Policy": "no-referrer"},
    )
