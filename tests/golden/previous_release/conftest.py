"""The fixtures that install earlier releases."""

from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from bench.commits import install
from tests.golden.previous_release.releases import COMMITS, PREVIOUS, require_previous


@pytest.fixture(scope="session")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory from which a process imports the previous release."""
    require_previous()
    return install(tmp_path_factory.mktemp("previous"), PREVIOUS)


@pytest.fixture(scope="session")
def installed(previous: Path, tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """A function that returns the directory from which a process imports a release such as "0.14"."""

    @cache
    def install_release(version: str) -> Path:
        commit = COMMITS[version]
        return previous if commit == PREVIOUS else install(tmp_path_factory.mktemp(version), commit)

    return install_release
