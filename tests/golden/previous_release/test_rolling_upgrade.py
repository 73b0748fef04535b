"""The members of a group are replaced one at a time, under load from clients of both releases."""

from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.golden.previous_release.deployment import Deployment
from tests.golden.previous_release.releases import prepare_releases, require_previous
from tests.golden.previous_release.upgrade import JOURNAL, upgrade, upgrade_with_encryption
from tests.platforms import needs_posix
from tests.storage.backends.sql.servers import KINDS, ServerUnderTest, find_or_skip
from tests.storage.stores import require

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]


@pytest.mark.timeout(1200)  # It takes almost three minutes, and far longer on a busy computer.
async def test_rolling_upgrade_under_load_keeps_everything_that_was_acknowledged(
    tmp_path: Path,
) -> None:
    require_previous()
    await upgrade(Deployment(tmp_path, ["sqlite"]), prepare_releases(tmp_path))


@pytest.mark.campaign
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("backends", ["rocksdb-lmdb-sqlite", "journal-postgres-mariadb", "mysql"])
async def test_encrypted_upgrade_keeps_each_store_and_a_backup_that_both_releases_restore(
    tmp_path: Path, backends: str
) -> None:
    require_previous()
    with ExitStack() as stack:
        stores = [_url_of(backend, stack) for backend in backends.split("-")]
        await upgrade_with_encryption(tmp_path, stores, backup=True)


def _url_of(backend: str, stack: ExitStack) -> str:
    """Return the members' URL for a backend, or skip the test if this computer lacks it."""
    if backend == "journal":
        return JOURNAL
    if kind := KINDS.get(backend):
        server = stack.enter_context(closing(ServerUnderTest(kind, *find_or_skip(kind))))
        return server.base + "&store={node}"
    require(backend)
    return backend
