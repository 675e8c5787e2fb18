"""AWS Signature Version 4, computed by the AWS Common Runtime (`horae[aws]`)."""

import asyncio
import hashlib
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache
from types import ModuleType
from typing import Any
from urllib.parse import quote, unquote_to_bytes

from yarl import URL

from executor.base.pacing import CURRENT_TEAM
from executor.base.secret_refs import FieldError
from executor.http.connection import RequestFailed, Response
from executor.http.request import HttpCall
from executor.http.urls import with_target

_SIGNER_HEADERS = frozenset({"x-amz-date", "x-amz-content-sha256", "x-amz-security-token"})
_KEY_FIELDS = ("access_key_id", "secret_access_key", "session_token")
_NAME = re.compile(r"[a-z0-9][a-z0-9-]*")
_KEY = re.compile(r"[!-~]+")


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class AwsSigner:
    """Signs the requests of one attempt."""

    region: str
    service: str
    provider: Any
    """A static awscrt credentials provider."""
    secrets: tuple[str, ...] = ()

    def authorize(self, call: HttpCall) -> HttpCall:
        crt, is_s3 = _awscrt(), _is_s3(self.service)
        url = canonical_url(call.url, self.service)
        config = crt.auth.AwsSigningConfig(
            credentials_provider=self.provider,
            region=self.region,
            service=self.service,
            use_double_uri_encode=not is_s3,
            should_normalize_uri_path=not is_s3,
            signed_body_value=hashlib.sha256(call.body or b"").hexdigest(),
            signed_body_header_type=crt.auth.AwsSignedBodyHeaderType.X_AMZ_CONTENT_SHA_256,
        )
        # Only the headers that AWS requires are signed, because a proxy may change the others.
        signed = [("Host", call.headers.get("Host", url.host_port_subcomponent))]
        signed += [pair for pair in call.headers.items() if pair[0].lower().startswith(("x-amz-", "content-type"))]
        request = crt.http.HttpRequest(call.method, url.raw_path_qs, crt.http.HttpHeaders(signed))
        try:
            crt.auth.aws_sign_request(request, config).result(timeout=0)  # static credentials need no I/O
        except crt.exceptions.AwsCrtError as error:
            raise RequestFailed(f"cannot sign the request for AWS: {error.message}") from None
        headers = call.headers.copy()
        headers.update(list(request.headers))
        return replace(call, url=url, headers=headers)

    def check_response(self, response: Response) -> str | None:
        """Detect a failed function, which the Lambda Invoke API reports with status 200."""
        error = response.headers.get("X-Amz-Function-Error")
        return None if error is None else f"the Lambda function failed ({error}); see the log"


class AwsIdentities:
    """The source of AWS credentials: the job's keys, or the node's own identity for `teams` (`*` means all)."""

    def __init__(self, teams: Collection[str]) -> None:
        self._teams = teams
        self._default_chain: Any = None

    async def signer(self, settings: Mapping[str, Any]) -> AwsSigner:
        """Return the signer for a target's `aws` field, with its secrets expanded. Raises RequestFailed."""
        secrets: tuple[str, ...] = ()
        if settings.get("access_key_id") is None:
            keys = await self._node_keys()
            secrets = tuple(filter(None, keys[1:]))
        else:
            keys = [settings.get(name) for name in _KEY_FIELDS]
        for name, key in zip(_KEY_FIELDS, keys, strict=True):
            if key is not None and not _KEY.fullmatch(key):
                raise RequestFailed(f"invalid target: aws.{name} has a space, line break or non-ASCII character")
        provider = _awscrt().auth.AwsCredentialsProvider.new_static(*keys)
        service = settings.get("service", "lambda")
        return AwsSigner(region=settings["region"], service=service, provider=provider, secrets=secrets)

    async def _node_keys(self) -> list[str | None]:
        team = CURRENT_TEAM.get()
        if team not in self._teams and "*" not in self._teams:
            raise RequestFailed(
                f"team {team} may not use this node's AWS identity; set aws.access_key_id and aws.secret_access_key, "
                f"or start the node with --allow-aws-identity {team}"
            )
        crt = _awscrt()
        if self._default_chain is None:  # It caches and renews the credentials.
            self._default_chain = crt.auth.AwsCredentialsProvider.new_default_chain()
        try:
            # awscrt raises an error in its own thread if its future is cancelled.
            found = await asyncio.shield(asyncio.wrap_future(self._default_chain.get_credentials()))
        except crt.exceptions.AwsCrtError as error:
            raise RequestFailed(f"this node has no AWS credentials ({error.name}); give it an IAM role") from None
        return [getattr(found, name) or None for name in _KEY_FIELDS]


def check_aws(settings: Mapping[str, Any], headers: Collection[str]) -> Iterator[FieldError]:
    """Yield the errors in a target's `aws` field, and in the names of its headers."""
    for name, example in (("region", "eu-west-1"), ("service", "lambda or execute-api")):
        if not _NAME.fullmatch(settings.get(name, "lambda")):
            yield f"target.aws.{name}", f"must be an AWS {name} name such as {example}"
    if given := [name for name in _KEY_FIELDS if settings.get(name) is not None]:
        for name in _KEY_FIELDS[:2]:
            if name not in given:
                yield f"target.aws.{name}", f"is required with aws.{given[0]}"
    for name in headers:
        if name.lower() in _SIGNER_HEADERS:
            yield f"target.headers.{name}", "is set by Horae on targets with aws"


def _is_s3(service: str) -> bool:
    return service.partition("-")[0] in ("s3", "s3express")


def canonical_url(url: URL, service: str) -> URL:
    """Encode the URL as AWS does before it verifies the signature. AWS reads + in a query as a space."""
    path, _, query = url.raw_path_qs.partition("?")
    if _is_s3(service):
        path = quote(unquote_to_bytes(path))
    return with_target(url, f"{path}?{query.replace('+', '%20')}" if query else path)


@cache
def _awscrt() -> ModuleType:
    try:
        import awscrt.auth
        import awscrt.exceptions
        import awscrt.http
    except ImportError:
        raise RequestFailed(
            "this node cannot sign AWS requests; run `pip install '.[aws]'` in the Horae checkout"
        ) from None
    module: ModuleType = awscrt
    return module
