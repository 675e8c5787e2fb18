"""The client of one OpenID Connect provider: discovery, signing keys, the authorization code flow and JWT checks.

Import it lazily, so that a node without single sign-on does not load Authlib and joserfc.
"""

import asyncio
import logging
import math
import secrets
import ssl
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
from authlib.oauth2 import ClientAuth
from authlib.oauth2.rfc6749.parameters import prepare_grant_uri, prepare_token_request
from authlib.oauth2.rfc7636 import create_s256_code_challenge
from authlib.oidc.core import CodeIDToken
from joserfc import jwk, jws, jwt
from joserfc.errors import JoseError

from executor.base.aiohttp_resolver import CachingResolver
from httpapi.sso.config import Claims, ProviderConfig, is_secure_url
from node.base.text import UnreadableText, read_secret_text
from node.interface.errors import HoraeError, Unauthorized

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512")
"""Only asymmetric ones. With HS256, anyone could sign a token with the public key."""
REFRESH_S = 60.0
"""Interval at which the keys are fetched, and thus the time for which a withdrawn key is still accepted."""
REFRESH_GAP_S = 5.0
"""Minimum time between the additional fetches that requests cause, for example with an unknown key ID."""
SKEW_S = 60
"""Time by which the provider's clock may be ahead."""
TIMEOUT_S = 5.0
RESPONSE_BYTES_MAX = 1024 * 1024
KEY_SET_TYPES = "application/jwk-set+json, application/json"
"""A Kubernetes API server has its keys only in the first type."""
CLIENT_ERRORS = ("invalid_client", "unauthorized_client")

logger = logging.getLogger("horae.sso")


class ProviderUnavailable(HoraeError):
    """The identity provider is unreachable or misconfigured. API tokens still work; `horae doctor` has the cause."""

    status = 502


class ProviderError(Exception):
    """A failed request to the provider. The message is for operators, not for unauthenticated clients."""


class _Discovery(msgspec.Struct, frozen=True, kw_only=True):
    issuer: str
    jwks_uri: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    userinfo_endpoint: str = ""
    token_endpoint_auth_methods_supported: list[str] = []


class Provider:
    """A provider whose endpoints and keys are cached, so that JWTs are verified while it is down."""

    def __init__(self, config: ProviderConfig, wall_ms: Callable[[], int]) -> None:
        self.config = config
        self.problem: str | None = "it has not responded yet"
        """Why the last request to the provider failed, or None."""
        self._wall_ms = wall_ms
        self._resolver = CachingResolver()
        self._tls = ssl.create_default_context(cafile=config.ca_file) if config.ca_file else None
        self._discovery = _Discovery(issuer="", jwks_uri="")
        self._keys: list[Any] = []
        self._is_reachable = False
        self._refreshing: asyncio.Task[None] | None = None
        self._next_refresh_s = -math.inf

    async def run(self) -> None:
        """Keep the keys and `problem` current."""
        while True:
            await self.refresh()
            await asyncio.sleep(REFRESH_S)

    async def refresh(self, *, check_client: bool = False) -> None:
        """Fetch the endpoints and keys. A failure keeps the previous ones and sets `problem`."""
        is_reachable = False
        try:
            self._discovery = await self._discover()
            self._keys = _signing_keys(await self._get(self._discovery.jwks_uri, headers={"Accept": KEY_SET_TYPES}))
            is_reachable = True
            if self.config.client_id and (self.problem or check_client):
                # A provider checks the client before the code, so this finds a wrong secret before a person does.
                await self._token_request("horae-client-check", secrets.token_urlsafe(32), "http://localhost/")
        except ProviderError as error:
            self._report(str(error))
        except Exception as error:  # If the refreshes ended, withdrawn keys would stay valid unnoticed.
            self._report(f"its response caused an unexpected {type(error).__name__}")
        else:
            self._report(None)
        self._is_reachable = is_reachable

    async def authorization_url(self, verifier: str, state: str, redirect_uri: str) -> str:
        """Return the URL at which a person signs in. `verifier` is the PKCE secret. Raise ProviderUnavailable."""
        await self._require_available()
        endpoint, config = self._discovery.authorization_endpoint, self.config
        proofs = {"code_challenge": create_s256_code_challenge(verifier), "code_challenge_method": "S256"}
        proofs["nonce"] = _nonce(verifier)
        assert config.client_id, "only the provider with a client is used for sign-in"
        return prepare_grant_uri(endpoint, config.client_id, "code", redirect_uri, config.scopes, state, **proofs)

    async def redeem(self, code: str, verifier: str, redirect_uri: str) -> Claims:
        """Exchange an authorization code for a person's claims. Raise Unauthorized or ProviderUnavailable."""
        await self._require_available()
        try:
            tokens = await self._token_request(code, verifier, redirect_uri)
            if not isinstance(tokens.get("id_token"), str):
                raise Unauthorized("The provider rejected the code, which is valid briefly and once. Sign in again.")
            claims = await self.verify(tokens["id_token"], nonce=_nonce(verifier))
            self._report(None)
            if not self._discovery.userinfo_endpoint:
                return claims
            # Many providers leave the email address and the groups out of the ID token.
            bearer = {"Authorization": f"Bearer {tokens.get('access_token')}"}
            profile = await self._get(self._discovery.userinfo_endpoint, headers=bearer)
        except ProviderError as error:
            # A client can provoke an error with its code, so only the node's own requests may set `problem`.
            logger.warning("a sign-in through %s failed: %s", self.config.issuer, error)
            await self._refresh_on_demand(check_client=True)
            raise ProviderUnavailable from None
        if profile.get("sub") != claims["sub"]:
            raise Unauthorized("The provider returned the profile of another person.")
        return {**profile, **claims}

    async def verify(self, text: str, *, nonce: str | None = None) -> Claims:
        """Return a bearer token's claims or, with `nonce`, an ID token's. Raise Unauthorized or ProviderUnavailable."""
        header, claims = await self._decode(text)
        now_s, audience = self._wall_ms() / 1000, self.config.audience if nonce is None else self.config.client_id
        assert audience, "an empty audience would match every token"
        options: dict[str, Any] = {
            "iss": {"essential": True, "value": self.config.issuer},
            "aud": {"essential": True, "value": audience},
            "sub": {"essential": True},
            "exp": {"essential": True},
        }
        try:
            if nonce is None:
                jwt.JWTClaimsRegistry(now=int(now_s), leeway=SKEW_S, **options).validate(claims)
            else:
                expected = {"nonce": nonce, "client_id": audience}
                CodeIDToken(claims, header, options, expected).validate(now=int(now_s), leeway=SKEW_S)
        except JoseError as error:
            raise Unauthorized(f"The JWT is not valid for the audience {audience}. {error.description}.") from None
        if not now_s < claims["exp"]:  # The leeway is for `iat` and `nbf`.
            raise Unauthorized("The JWT has expired.")
        return claims

    async def _decode(self, text: str) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the header and claims of a JWT that one of the provider's keys has signed."""
        header, _ = read_unverified(text)
        if header.get("alg") not in ALGORITHMS:
            raise Unauthorized(f"The JWT's algorithm (alg) must be one of {', '.join(ALGORITHMS)}.")
        if not self._keys_for(header):
            await self._refresh_on_demand()
        if not self._keys_for(header) and not self._is_reachable:
            raise ProviderUnavailable
        registry = jws.JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)  # Providers add their own fields.
        for key in self._keys_for(header):
            with suppress(JoseError, ValueError, TypeError):
                return header, jwt.decode(text, key, registry=registry).claims
        raise Unauthorized("The JWT is not signed by a current key of its issuer.")

    def _keys_for(self, header: Claims) -> list[Any]:
        return [key for key in self._keys if header.get("kid") in (None, key.kid)]

    async def _require_available(self) -> None:
        if not self._is_reachable:
            await self._refresh_on_demand()
        if not self._is_reachable:
            raise ProviderUnavailable

    async def _refresh_on_demand(self, *, check_client: bool = False) -> None:
        """Refresh, unless a request has done so recently. Concurrent requests wait for the same fetch."""
        now_s = asyncio.get_running_loop().time()
        if self._refreshing is None or (self._refreshing.done() and now_s >= self._next_refresh_s):
            self._next_refresh_s = now_s + REFRESH_GAP_S
            self._refreshing = asyncio.create_task(self.refresh(check_client=check_client))
        await asyncio.shield(self._refreshing)

    def _report(self, problem: str | None) -> None:
        if problem != self.problem:
            level, state = (logging.ERROR, f"not usable: {problem}") if problem else (logging.INFO, "available")
            logger.log(level, "identity provider %s is %s", self.config.issuer, state)
        self.problem = problem

    async def _discover(self) -> _Discovery:
        url = f"{self.config.issuer.rstrip('/')}/.well-known/openid-configuration"
        try:
            found = msgspec.convert(await self._get(url), _Discovery)
        except msgspec.ValidationError as error:
            raise ProviderError(f"{url} is not a discovery document: {error}") from None
        if found.issuer != self.config.issuer:
            raise ProviderError(f"it reports the issuer {found.issuer[:200]!r}; set issuer to exactly that")
        urls = [found.jwks_uri]
        if self.config.client_id:
            urls += [found.authorization_endpoint, found.token_endpoint, *filter(None, [found.userinfo_endpoint])]
        if not all(map(is_secure_url, urls)):
            raise ProviderError(f"an endpoint in {url} is missing or does not use https")
        return found

    async def _token_request(self, code: str, verifier: str, redirect_uri: str) -> dict[str, Any]:
        """Return the response of the token endpoint, which may be an error about the code."""
        method, secret = "none", None
        if file := self.config.client_secret_file:
            supported = self._discovery.token_endpoint_auth_methods_supported
            in_body = "client_secret_post" in supported and "client_secret_basic" not in supported
            method = "client_secret_post" if in_body else "client_secret_basic"
            try:
                secret = await asyncio.to_thread(read_secret_text, Path(file))
            except UnreadableText:
                raise ProviderError(f"cannot read client_secret_file {file}") from None
        url, headers, body = ClientAuth(self.config.client_id, secret, method).prepare(
            "POST",
            self._discovery.token_endpoint,
            {"Content-Type": "application/x-www-form-urlencoded"},
            prepare_token_request("authorization_code", redirect_uri=redirect_uri, code=code, code_verifier=verifier),
        )
        status, response = await self.request("POST", url, headers=headers, data=body)
        if status >= 500:
            raise ProviderError(f"{url} responded with {status}")
        # Auth0 answers a wrong secret with 401 and `access_denied`.
        if response.get("error") in CLIENT_ERRORS or (status, response.get("error")) == (401, "access_denied"):
            raise ProviderError("it rejects the client; check client_id and client_secret_file")
        return response

    async def _get(self, url: str, **options: Any) -> dict[str, Any]:
        status, response = await self.request("GET", url, **options)
        if status != 200:
            raise ProviderError(f"{url} responded with {status}")
        return response

    async def request(self, method: str, url: str, **options: Any) -> tuple[int, dict[str, Any]]:
        """Return the status and JSON object of a response, which is empty for other content. Raise ProviderError."""
        timeout, body = aiohttp.ClientTimeout(total=TIMEOUT_S), bytearray()
        connector = aiohttp.TCPConnector(resolver=self._resolver)
        try:
            async with (
                aiohttp.ClientSession(
                    connector=connector, timeout=timeout, headers={"Accept": "application/json"}, trust_env=True
                ) as http,
                http.request(method, url, ssl=self._tls or True, allow_redirects=False, **options) as response,
            ):
                async for chunk in response.content.iter_any():
                    body += chunk
                    if len(body) > RESPONSE_BYTES_MAX:
                        raise ProviderError(f"the response of {url} is too large")
        except aiohttp.ClientConnectorCertificateError:
            raise ProviderError(f"the certificate of {url} is not trusted; check ca_file") from None
        except TimeoutError:
            raise ProviderError(f"{url} did not respond within {TIMEOUT_S:g} s") from None
        except aiohttp.ClientError, OSError, ValueError:
            raise ProviderError(f"cannot connect to {url}") from None
        try:
            return response.status, msgspec.json.decode(body, type=dict[str, Any])
        except msgspec.DecodeError, ValueError, RecursionError:
            return response.status, {}


def read_unverified(text: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a JWT's header and claims, only to select its issuer and key. Raise Unauthorized."""
    try:
        token = jws.extract_compact(text.encode())
        return dict(token.protected), msgspec.json.decode(token.payload, type=dict[str, Any])
    except JoseError, msgspec.DecodeError, ValueError, TypeError, RecursionError:
        raise Unauthorized("The token is neither an API token nor a JWT.") from None


def _signing_keys(key_set: dict[str, Any]) -> list[Any]:
    keys = []
    for item in items if isinstance(items := key_set.get("keys"), list) else ():
        with suppress(JoseError, ValueError, TypeError, KeyError):  # One unsupported key must not hide the others.
            if item["kty"] in ("RSA", "EC"):
                keys.append(jwk.import_key(item))
    if not keys:
        raise ProviderError("it publishes no RSA or EC key")
    return keys


def _nonce(verifier: str) -> str:
    """Derive the nonce from the client's secret, so that no node has to remember a sign-in that is in progress."""
    return sha256(f"nonce {verifier}".encode()).hexdigest()
