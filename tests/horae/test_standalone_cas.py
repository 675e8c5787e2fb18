"""The standalone binary finds the CAs of other distributions than its build machine's."""

import os
from pathlib import Path
from unittest.mock import patch

import pytest

from horae import standalone


@pytest.mark.parametrize("chosen", [{}, {"SSL_CERT_FILE": "/own.pem"}, {"SSL_CERT_DIR": "/own"}])
def test_system_bundle_is_used_unless_the_user_chose_cas(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, chosen: dict[str, str]
) -> None:
    bundle = tmp_path / "bundle.pem"
    bundle.touch()
    monkeypatch.setattr(standalone, "CA_BUNDLES", (str(tmp_path / "missing.pem"), str(bundle)))
    with patch.dict(os.environ, chosen, clear=True):
        standalone.use_system_cas()
        assert dict(os.environ) == (chosen or {"SSL_CERT_FILE": str(bundle)})
