"""Servers that authenticate requests: an OAuth2 provider with its API, and the Lambda Invoke API."""

import asyncio
import base64
import hashlib
import hmac
import posixpath
import re
from typing import Any
from urllib.parse import quote, unquote_plus

from aiohttp import web

CLIENT_ID, CLIENT_SECRET = "cron:prod", "s3cret+/ &=value"
AWS_KEYS = {"access_key_id": "AKIDEXAMPLE", "secret_access_key": "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY"}


class OAuth2Server:
    """Issues tokens at /token. Any other path requires a valid token and repeats it, or redirects to `?to=URL`."""

    def __init__(self) -> None:
        self.token_requests: list[dict[str, Any]] = []
        self.valid: set[str] = set()
        self.authorizations: list[str | None] = []
        """The Authorization header of each API request."""
        self.extra: dict[str, Any] = {"token_type": "Bearer", "expires_in": 3600}
        self.asked, self.may_respond = asyncio.Event(), asyncio.Event()
        self.may_respond.set()

    async def handle(self, request: web.Request) -> web.StreamResponse:
        header = request.headers.get("Authorization")
        if request.path.endswith("/token"):
            return await self._issue(dict(await request.post()), header)
        self.authorizations.append(header)
        if (header or "").removeprefix("Bearer ") not in self.valid:
            return web.Response(status=401)
        if "to" in request.query:
            return web.Response(status=307, headers={"Location": request.query["to"]})
        return web.Response(status=int(request.query.get("status", 200)), reason=header, text=f"got {header}")

    async def _issue(self, form: dict[str, Any], header: str | None) -> web.Response:
        self.token_requests.append(form)
        token = f"access-token-{len(self.token_requests):04}"
        self.asked.set()
        await self.may_respond.wait()
        client = form.get("client_id"), form.get("client_secret")
        if header is not None:
            client = tuple(map(unquote_plus, base64.b64decode(header.removeprefix("Basic ")).decode().split(":")))
        if client != (CLIENT_ID, CLIENT_SECRET) or form["grant_type"] != "client_credentials":
            return web.json_response({"error": "invalid_client", "error_description": f"got {header}"}, status=401)
        self.valid.add(token)
        return web.json_response({"access_token": token} | self.extra)


async def invoke_lambda(request: web.Request) -> web.StreamResponse:
    """Verify the signature with AWS_KEYS and repeat the session token. The function fails if its input is `"fail"`.

    No Lambda emulator checks signatures, so this follows "Create a signed AWS API request" in the IAM User Guide.
    """
    body, pattern = (
        await request.read(),
        r"AWS4-HMAC-SHA256 Credential=(\w+)/(\S+), SignedHeaders=(\S+), Signature=(\w+)",
    )
    found = re.fullmatch(pattern, request.headers["Authorization"])
    assert found is not None
    key_id, scope, names, signature = found.groups()
    query = "&".join(f"{quote(name, safe='')}={quote(value, safe='')}" for name, value in sorted(request.query.items()))
    headers = "".join(f"{name}:{request.headers[name]}\n" for name in names.split(";"))
    path = request.rel_url.raw_path
    path = posixpath.normpath(path).rstrip("/") + "/" * path.endswith("/")  # Every service but S3 normalizes it.
    parts = request.method, quote(path), query, headers, names, hashlib.sha256(body).hexdigest()
    digest = hashlib.sha256("\n".join(parts).encode()).hexdigest()
    key = f"AWS4{AWS_KEYS['secret_access_key']}".encode()
    for text in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{request.headers['X-Amz-Date']}\n{scope}\n{digest}"):
        key = hmac.digest(key, text.encode(), "sha256")
    required = {"host", *(name.lower() for name in request.headers if name.lower().startswith("x-amz-"))}
    is_complete = required <= set(names.split(";")) and scope.endswith("/eu-west-1/lambda/aws4_request")
    if not is_complete or (key_id, signature) != (AWS_KEYS["access_key_id"], key.hex()):
        return web.Response(status=403)
    failure = {"X-Amz-Function-Error": "Unhandled"} if body == b'"fail"' else {}
    return web.Response(text=f"token {request.headers.get('X-Amz-Security-Token')}", headers=failure)
