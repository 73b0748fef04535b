"""A deleted group leaves no record. Its deletion raises no false alarm, and switches off no check."""

import asyncio
import os
import shutil
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest
from msgspec.structs import replace

from mosaik import GroupKey
from mosaik._system.paths import to_url_path
from mosaik.cli import main
from mosaik.machines import Counter
from mosaik.storage.data_dir.manifest import Manifest
from mosaik.storage.framework.access import EngineAccess
from mosaik.storage.framework.format.watermark import Watermark
from tests.platforms import needs_posix
from tests.storage.durability import restarts
from tests.storage.durability.restarts import KEY, OTHER_KEY, quick
from tests.storage.stores import require
from tests.support.members import Members, Settings
from tests.support.probes import replica_of

if TYPE_CHECKING:
    from tests.storage.backends.sql.servers import ServerUnderTest

NEW_KEY: Final = GroupKey.from_secret("the key of a group that the node has never had")
SOLE: Final = restarts.SOLE | Settings(consensus=quick(allow_unserved_logs=True))
add: Final = partial(restarts.add, allow_unserved_logs=True)
refusal: Final = partial(restarts.refusal, allow_unserved_logs=True)


@pytest.fixture
def node(tmp_path: Path) -> Path:
    return tmp_path / "node"


def delete(node: Path, storage: Any) -> None:
    """Run the group of `KEY`, and delete it."""

    async def run() -> None:
        async with asyncio.timeout(60), Members(node, SOLE) as members:
            member = await members.add(directory=node, storage=storage)
            group = await member.start()
            await group.execute(Counter.Increment(1))
            await group.leave(end_cluster=True)

    asyncio.run(run())


def files_of(node: Path) -> list[str]:
    return sorted(each.name for each in (node / "manifest").iterdir())


def leave_records_as_0_15(node: Path, count: int, url: str = "") -> None:
    """Add the records that 0.15 keeps of deleted groups, by default for the store of an existing group."""
    manifest = Manifest(node)
    model = manifest.entries()[0]
    for _ in range(count):
        ids = {"key": os.urandom(32).hex(), "group": os.urandom(32).hex()}
        manifest.put(entry := replace(model, **ids, url=url or model.url, reset=True))
        manifest.set_configured(entry, is_configured=True)


@pytest.mark.slow
def test_deleted_group_leaves_no_file_in_the_manifest(node: Path, durable_backend: str) -> None:
    add(node, durable_backend, key=OTHER_KEY)
    before = files_of(node)
    delete(node, durable_backend)
    assert files_of(node) == before


@pytest.mark.slow
@pytest.mark.parametrize("where", ["same store", "store that is gone", "server that was left"])
def test_first_join_removes_the_records_that_0_15_has_left(node: Path, where: str) -> None:
    add(node, "sqlite")
    before = files_of(node)
    urls = {
        "store that is gone": f"lmdb://{to_url_path(node)}/lmdb",
        "server that was left": "postgresql://db.invalid/app?store=a",
    }
    leave_records_as_0_15(node, 5, urls.get(where, ""))
    assert add(node, "sqlite") == 2
    assert files_of(node) == before


@pytest.mark.slow
def test_record_stays_while_an_old_store_in_the_data_directory_holds_the_log(node: Path) -> None:
    """Without the record, that store would look like one whose records were lost."""
    require("lmdb")
    add(node, "lmdb")
    assert main(["log", "copy", "lmdb", "sqlite", "--data-dir", str(node)]) == 0
    delete(node, "sqlite")
    assert add(node, "sqlite", key=NEW_KEY) == 1
    assert add(node, "sqlite") == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_unmounted", [False, True])
def test_record_of_a_reset_stays_until_its_missing_store_is_replaced(
    node: Path, tmp_path: Path, is_unmounted: bool
) -> None:
    """The watermark that remains of that store would refuse a new one."""
    volume, away = tmp_path / "volume", tmp_path / "away"
    outside = f"sqlite://{to_url_path(volume)}/outside.db"
    add(node, outside)
    add(node, "sqlite", key=OTHER_KEY)
    (volume / "outside.db").unlink()
    assert main(["log", "reset", outside, "--data-dir", str(node), "--yes"]) == 0
    if is_unmounted:
        volume.rename(away)
    assert add(node, "sqlite", key=OTHER_KEY) == 2
    if is_unmounted:
        away.rename(volume)
    assert add(node, outside) == 1


@pytest.mark.slow
@pytest.mark.parametrize("joined", ["sqlite", "lmdb"])
def test_record_of_a_reset_stays_while_the_store_holds_the_empty_log(
    node: Path, joined: str
) -> None:
    """A purge would take a log without a record for a stale copy."""
    require(joined)
    add(node, "sqlite")
    assert main(["log", "reset", "sqlite", "--data-dir", str(node), "--yes"]) == 0
    add(node, joined, key=OTHER_KEY)
    assert sorted(each.reset for each in Manifest(node).entries()) == [False, True]


@pytest.mark.parametrize("is_removed", [False, True])
def test_reset_of_a_store_without_logs_keeps_the_check_of_another_store(
    node: Path, is_removed: bool
) -> None:
    require("lmdb")
    add(node, "sqlite", key=OTHER_KEY)
    delete(node, "lmdb")
    if is_removed:
        shutil.rmtree(node / "lmdb")
    main(["log", "reset", "lmdb", "--data-dir", str(node), "--yes"])
    for each in node.glob("sqlite.db*"):
        each.unlink()
    assert "there is no store" in refusal(node, "sqlite", key=OTHER_KEY).found


def test_record_that_a_join_has_renewed_meanwhile_is_not_removed(node: Path) -> None:
    add(node, "sqlite")
    manifest = Manifest(node)
    [live] = manifest.entries()
    manifest.remove_unchanged([replace(live, reset=True)])
    assert manifest.entries() == [live]


def test_store_may_be_removed_after_its_last_group_was_deleted(node: Path) -> None:
    delete(node, "sqlite")
    (node / "sqlite.db").unlink()
    assert add(node, "sqlite") == 1


@pytest.mark.slow
def test_tables_on_a_server_may_be_dropped_after_the_last_group_was_deleted(
    node: Path, fresh: ServerUnderTest
) -> None:
    from tests.storage.backends.sql.application import remove_guard

    delete(node, fresh.base)
    remove_guard(fresh)
    tables = (
        f"SELECT table_name FROM information_schema.tables WHERE table_schema = '{fresh.space}'"
    )
    for (table,) in fresh.execute(tables):
        fresh.execute(f"DROP TABLE {table}")
    assert add(node, fresh.base) == 1


#: Each step of a deletion that changes a file.
STEPS: Final = [
    (Manifest, "mark_reset"),
    (Manifest, "remove_name"),
    (Manifest, "set_configured"),
    (Watermark, "remove"),
    (EngineAccess, "transact"),
    (Path, "unlink"),
]


@pytest.mark.slow
@needs_posix("copies the files of an open store")
def test_crash_at_any_step_of_a_deletion_raises_no_alarm_and_keeps_the_check(
    node: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("lmdb")
    add(node, "sqlite", key=OTHER_KEY)
    add(node, "sqlite")  # Closing the store writes the log's mark.
    crashes: list[Path] = []
    has_begun = False

    def crash() -> None:
        crashes.append(shutil.copytree(node, tmp_path / f"crash-{len(crashes)}"))

    def crashing(original: Any, is_first: bool) -> Any:
        def step(*arguments: Any, **options: Any) -> Any:
            nonlocal has_begun
            has_begun |= is_first
            is_elsewhere = isinstance(arguments[0], Path) and arguments[0].parent.name != "manifest"
            if has_begun and not is_elsewhere:
                crash()
            return original(*arguments, **options)

        return step

    with monkeypatch.context() as patch:
        for owner, name in STEPS:
            patch.setattr(owner, name, crashing(getattr(owner, name), name == "mark_reset"))
        delete(node, "sqlite")
    crash()
    states = {tuple(sorted(it.reset for it in Manifest(each).entries())) for each in crashes}
    assert states == {(False, False), (False, True), (False,)}

    for crashed in crashes:
        # The store is missing: neither the other group nor a new one may create it.
        missing = shutil.copytree(crashed, tmp_path / f"missing-{crashed.name}")
        for each in missing.glob("sqlite.db*"):
            each.unlink()
        for key in (OTHER_KEY, NEW_KEY):
            assert "there is no store" in refusal(missing, "sqlite", key=key).found
        # A new group in another store compares the first store's watermark with the manifest.
        assert add(crashed, "lmdb", key=NEW_KEY) == 1
        assert add(crashed, "sqlite", key=OTHER_KEY) == 2
        rejoin(crashed)
        (crashed / "sqlite.db").unlink()
        assert "there is no store" in refusal(crashed, "sqlite").found


def rejoin(node: Path) -> None:
    """Open the log of `KEY`. If it is still there, its cluster has ended, so the group serves nothing."""

    async def run() -> None:
        async with asyncio.timeout(60), Members(node, SOLE) as members:
            member = await members.add(directory=node, key=KEY)
            await member.open()
            member.join()
            await replica_of(member.group).has_opened.wait()

    asyncio.run(run())
