import pytest


@pytest.fixture(scope="session")
def cache_dir(tmp_path_factory):
    """The HORAE_CACHE_DIR of all tests, so that the binary is unpacked only once."""
    return tmp_path_factory.mktemp("cache")
