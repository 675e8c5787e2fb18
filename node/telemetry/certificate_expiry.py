"""When the certificates that a node uses expire: exported, and warned of in time. Nothing else tells before connections
are refused, on all nodes at once if they were made together."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric

DAY_S = 86_400
WARN_BEFORE_S = 14 * DAY_S
"""As the alert in deploy/ does."""
WARN_EVERY_S = DAY_S

logger = logging.getLogger(__name__)


@dataclass(frozen=True, kw_only=True, slots=True)
class CertificateFile:
    """What stood in a file of certificates when it was read."""

    setting: str
    path: Path
    expires_s: float | None
    """Unix time when the first of them to expire does; None if it cannot be told."""

    @classmethod
    def read(cls, setting: str, path: Path) -> CertificateFile:
        """Raises nothing: whether the file can be used is for TLS to say."""
        try:
            found = x509.load_pem_x509_certificates(path.read_bytes())
        except (OSError, ValueError):
            return cls(setting=setting, path=path, expires_s=None)
        first = min(one.not_valid_after_utc for one in found)
        return cls(setting=setting, path=path, expires_s=first.timestamp())

    def fault(self, now_s: float) -> str | None:
        """What somebody must do something about by now, or soon."""
        if self.expires_s is None:
            return "when it expires cannot be told"
        left_s = self.expires_s - now_s
        if left_s > WARN_BEFORE_S:
            return None
        moment = datetime.fromtimestamp(self.expires_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
        when = "expires on" if left_s > 0 else "has expired, on"
        return f"{when} {moment}; put a new one there, it is used without a restart"


class CertificateExpiry:
    """Of all certificates that are in use now. `wall_ms` gives unix milliseconds."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._used: dict[str, CertificateFile] = {}
        self._warned_s: dict[str, float] = {}
        self._registry = CollectorRegistry()
        self._registry.register(self)

    def use(self, file: CertificateFile) -> None:
        """From now on, in the place of what that setting's file had before."""
        self._used[file.setting] = file
        self._warned_s.pop(file.setting, None)

    def maybe_warn(self) -> None:
        """Log what has expired or soon will, each once a day."""
        now_s = self._wall_ms() / 1000
        for setting, file in self._used.items():
            fault = file.fault(now_s)
            if fault is not None and now_s - self._warned_s.get(setting, -WARN_EVERY_S) >= WARN_EVERY_S:
                self._warned_s[setting] = now_s
                logger.warning("%s %s: %s", setting, file.path, fault)

    def metrics_text(self) -> bytes:
        """Exposition for Prometheus."""
        return generate_latest(self._registry)

    def collect(self) -> Iterable[Metric]:
        """Called by the registry at each scrape."""
        text = "When the first certificate in the file of this setting expires, in unix seconds."
        metric = GaugeMetricFamily("horae_certificate_expiry_timestamp_seconds", text, labels=["setting"])
        for setting, file in self._used.items():
            if file.expires_s is not None:
                metric.add_metric([setting], file.expires_s)
        yield metric
