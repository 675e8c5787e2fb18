"""Settings of `horae worker` and their validation."""

import re
import secrets
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from executor.http.egress import EgressRules
from horae.server.bind_policy import PUBLIC_URL
from horae.server.execution import ExecutionSettings, host_id
from node.base.access_keys import parse_token
from node.base.config import ConfigError, is_loopback, split_address
from node.base.text import UnreadableText, read_secret_text


@dataclass(frozen=True, kw_only=True, slots=True)
class WorkerSettings(ExecutionSettings):
    """Settings of one worker. Each field is documented by the `horae worker` option of the same name."""

    join: str
    token_file: Path
    node_id: str | None = None
    data_dir: Path | None = None
    tls_ca: Path | None = None
    insecure: bool = False
    http: str | None = None
    allow_loopback: bool = False
    """Not an option: a local worker may call loopback if its member may."""

    @property
    def urls(self) -> Sequence[str]:
        return [url.strip().rstrip("/") for url in self.join.split(",") if url.strip()]

    @property
    def has_tls(self) -> bool:
        return self.urls[0].startswith("https:")

    def choose_node_id(self) -> str:
        """Return the configured ID, or the host name with a suffix that only a data directory keeps across restarts."""
        if self.node_id is not None:
            return self.node_id
        host = re.sub(r"[^a-z0-9-]+", "-", socket.gethostname().lower().partition(".")[0]).strip("-")[:54] or "worker"
        return f"{host}-{secrets.token_hex(4) if self.data_dir is None else host_id(self.data_dir)[:8]}"

    def egress_rules(self) -> EgressRules:
        """Return the rules, which deny loopback unless it is allowed explicitly: jobs can come from any machine."""
        return self._egress_rules(allow_loopback=self.allow_loopback)

    def read_token(self) -> str:
        """Return the token in `token_file`. Raises ConfigError."""
        try:
            text = read_secret_text(self.token_file)
        except UnreadableText as error:
            raise ConfigError(f"token-file: cannot read {self.token_file}: {error}") from None
        if parse_token(text) is None or not re.fullmatch(r"[\w-]+", text):
            raise ConfigError(
                f"token-file: {self.token_file} must contain only a token, such as hor_…; create one with "
                "`horae token create NAME --role worker`"
            )
        return text

    def validate(self) -> None:
        """Raise ConfigError for invalid settings. Messages omit the URLs, which may contain a password."""
        if not self.urls or not all(PUBLIC_URL.fullmatch(url) for url in self.urls):
            raise ConfigError("join: must be API URLs such as https://n1.example.com:8101, separated by commas")
        if any(url.startswith("https:") != self.has_tls for url in self.urls):
            raise ConfigError("join: must be all https or all http")
        if not (self.has_tls or self.insecure or all(is_loopback(urlsplit(url).hostname or "") for url in self.urls)):
            raise ConfigError(
                "join: the token and the jobs' secrets would be sent unencrypted; use https, or pass --insecure to "
                "accept the risk"
            )
        if self.tls_ca is not None and not self.has_tls:
            raise ConfigError("tls-ca: requires https URLs in --join")
        if self.http is not None:
            split_address("http", self.http)
        self.execution_config(self.choose_node_id()).validate()
        self.check_execution()
        self.egress_rules()
