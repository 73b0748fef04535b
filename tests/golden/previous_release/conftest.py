"""The two releases."""

import os

import pytest

from bench.processes import NotRun
from tests.golden.previous_release.deployment import Release, install_previous, working_tree


@pytest.fixture(scope="session")
def old(tmp_path_factory: pytest.TempPathFactory) -> Release:
    try:
        return install_previous(tmp_path_factory.mktemp("previous-release"))
    except NotRun as error:
        if "previous-release" in os.environ.get("MOSAIK_REQUIRE", "").split(","):
            raise
        pytest.skip(str(error))


@pytest.fixture
def new() -> Release:
    return working_tree()
