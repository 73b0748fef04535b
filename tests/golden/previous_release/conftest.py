"""The fixture that installs the previous release."""

from pathlib import Path

import pytest

from bench.commits import install
from tests.golden.previous_release.releases import PREVIOUS, require_previous


@pytest.fixture(scope="session")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory from which a process imports the previous release."""
    require_previous()
    return install(tmp_path_factory.mktemp("previous"), PREVIOUS)
