"""The members of a group are replaced one at a time, under load from clients of both releases."""

from pathlib import Path

import pytest

from tests.golden.previous_release.deployment import Deployment
from tests.golden.previous_release.releases import prepare_releases, require_previous
from tests.golden.previous_release.upgrade import upgrade
from tests.platforms import needs_posix

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]


@pytest.mark.timeout(1200)  # It takes almost three minutes, and far longer on a busy computer.
async def test_rolling_upgrade_under_load_keeps_everything_that_was_acknowledged(
    tmp_path: Path,
) -> None:
    require_previous()
    await upgrade(Deployment(tmp_path, "sqlite"), prepare_releases(tmp_path))
