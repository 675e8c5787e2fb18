"""Fixtures for the tests that need a real Kubernetes cluster."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.container_image import build_image


@pytest.fixture(scope="session")
def image_archive(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Provide the Horae image as a tar file."""
    archive = tmp_path_factory.mktemp("image") / "horae.tar"
    build_image(archive)
    yield archive
    archive.unlink()
