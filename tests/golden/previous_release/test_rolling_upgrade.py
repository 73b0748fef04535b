"""Members of the previous release are replaced one at a time, under load from clients of both releases."""

import os
import tarfile
import tomllib
from pathlib import Path

import pytest

from bench.commits import install
from bench.processes import NotRun
from bench.report import ROOT
from mosaik.testing import assert_replicas_agree
from tests.golden.previous_release.deployment import Deployment, Release
from tests.golden.previous_release.machines import Ledger
from tests.platforms import needs_posix

#: Release 0.10.0. `.ci/run` names the commit too.
PREVIOUS = "6ec4c96d"

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]


def backends_of(pyproject: bytes) -> dict[str, str]:
    project = tomllib.loads(pyproject.decode())["project"]
    return dict(project["entry-points"]["mosaik.storage"])


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Release:
    directory = tmp_path_factory.mktemp("previous-release")
    try:
        source = install(directory, PREVIOUS)
    except NotRun as error:
        if "previous-release" in os.environ.get("MOSAIK_REQUIRE", "").split(","):
            raise
        pytest.skip(str(error))
    with tarfile.open(directory / "source.tar") as archive:
        pyproject = archive.extractfile("mosaik/pyproject.toml")
        assert pyproject is not None
        return Release(source, backends_of(pyproject.read()))


@pytest.fixture
def new() -> Release:
    return Release(ROOT, backends_of((ROOT / "pyproject.toml").read_bytes()))


@pytest.mark.parametrize("storage", ["sqlite"])
async def test_rolling_upgrade_under_load_keeps_everything_that_was_acknowledged(
    tmp_path: Path, storage: str, old: Release, new: Release
) -> None:
    deployment = Deployment(tmp_path, storage)
    first, second, third = deployment.cluster
    async with deployment.running(members=old, clients={"old-client": old, "new-client": new}):
        await deployment.serve(leader=first)

        # One new member, which gets a snapshot from an old one, and then leads both.
        await deployment.replace(first, new, by_snapshot=True)
        await deployment.serve(leader=first)

        # Two new members, led by the old one. The second replays the log that it wrote when it was old.
        await deployment.replace(second, new)
        await deployment.serve(leader=third)

        # The old member falls behind, gets a snapshot from a new one, and leads from that state.
        await deployment.replace(third, old, by_snapshot=True)
        await deployment.serve(leader=third)

        # No old member is left, but the old client is.
        await deployment.replace(third, new)
        await deployment.serve(leader=second)
        await assert_replicas_agree(deployment.cluster)

        receipts, _ = await first.query(Ledger.contents())
        assert {(each.payment.payer, Path(each.leader)) for each in receipts} == {
            (client, leader.source)
            for client in ("old-client", "new-client")
            for leader in (old, new)
        }
