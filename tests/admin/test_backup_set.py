"""The groups of a running node are backed up, and restored into one store."""

import asyncio
import shlex
from pathlib import Path

import pytest
import pytest_asyncio

from mosaik import GroupKey, Operator
from mosaik.admin import copy, restore
from mosaik.cli import main
from mosaik.errors import (
    ConfigError,
    GroupTerminated,
    StorageFull,
    StorageMismatch,
    StorageUnavailable,
)
from mosaik.machines import Counter
from mosaik.storage.backup.checked import check_backup
from mosaik.storage.data_dir.unrestored import Unrestored
from tests.planting import detection_test, returns, skips
from tests.storage.stores import require
from tests.support.fakes import fast
from tests.support.members import Members, Settings

KEYS = [GroupKey.generate() for _ in range(3)]
NODE = Settings(
    network={}, consensus=fast(bootstrap_expect=1, allow_unserved_logs=True, forward_timeout=30.0)
)


@pytest_asyncio.fixture(autouse=True)
async def backups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: Members) -> None:
    """Back up two groups that count 10 and 11, each alone and both together. A third is in memory."""
    require("sqlite")
    monkeypatch.chdir(tmp_path)
    member = await members.add(NODE, directory=Path("old"))
    groups = [
        member.join(key=KEYS[0]),
        member.join(key=KEYS[1]),
        member.join(key=KEYS[2], storage="memory"),
    ]
    await asyncio.gather(*(group.when().online() for group in groups))
    for number, group in enumerate(groups[:2]):
        await group.execute(Counter.Increment(number))
        await group.snapshot()
        await group.execute(Counter.Increment(10))
        await group.backup(f"{number}.backup")
    await member.network.groups().backup("all.backup")
    await member.stop()


async def put_back(*names: str) -> None:
    files = [f"{name}.backup" for name in names]
    await Operator.restore(files, "sqlite", data_dir="new", new_cluster=True, all_groups=True)


async def count(number: int) -> int:
    old = {log.hard_state.cluster_id.hex() for log in check_backup(Path("all.backup")).logs}
    async with Members(Path(), NODE) as members:
        group = (await members.start(directory=Path("new"), key=KEYS[number])).group
        assert (await group.inspect()).cluster_id not in old
        return int(await group.query(Counter.Value()))


@pytest.mark.slow
@pytest.mark.parametrize("names", [["all"], ["0", "1"]])
async def test_one_restore_brings_back_every_durable_group(names: list[str]) -> None:
    await put_back(*names)
    assert [await count(0), await count(1)] == [10, 11]
    assert len(check_backup(Path("all.backup")).logs) == 2


async def test_group_that_was_not_restored_is_refused_until_it_is() -> None:
    await put_back("0")
    assert await count(0) == 10
    with pytest.raises(GroupTerminated, match="was not restored"):
        await count(1)
    await put_back("1")
    assert [await count(0), await count(1)] == [10, 11]


@pytest.mark.slow
async def test_group_that_was_not_restored_starts_empty_when_told_to() -> None:
    await put_back("0")
    with pytest.raises(GroupTerminated) as raised:
        await count(1)
    await asyncio.to_thread(Path(shlex.split(str(raised.value).split("`")[-2])[1]).rmdir)
    assert await count(1) == 0


@pytest.mark.slow
async def test_restore_never_overwrites_a_group() -> None:
    with pytest.raises(ConfigError, match="one backup of each group"):
        await put_back("0", "all")
    await put_back("0")
    with pytest.raises(StorageMismatch, match="already has logs"):
        await put_back("all")


@pytest.mark.slow
async def test_interrupted_addition_is_repeated_after_a_reset(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*_: object) -> None:
        raise StorageFull("planted by the test")

    await put_back("0")
    with monkeypatch.context() as patch:
        patch.setattr(restore, "activate_logs", fail)
        with pytest.raises(StorageFull):
            await put_back("1")
    group = check_backup(Path("1.backup")).logs[0].identity.group.hex()
    reset = f"log reset sqlite --data-dir new --group {group} --yes"
    assert await asyncio.to_thread(main, reset.split()) == 0
    await put_back("1")
    assert [await count(0), await count(1)] == [10, 11]


@pytest.mark.slow
async def test_node_backup_fails_if_one_group_has_failed(members: Members) -> None:
    await put_back("0")
    member = await members.add(NODE, directory=Path("new"))
    groups = [member.join(key=KEYS[0]), member.join(key=KEYS[1])]
    await asyncio.gather(*(each.when().online() for each in groups), return_exceptions=True)
    with pytest.raises(StorageUnavailable, match=groups[1].id.short):
        await member.network.groups().backup("later.backup")
    await member.stop()


test_planted_bug_is_detected = detection_test(
    {
        "a missing group starts empty": (
            test_group_that_was_not_restored_is_refused_until_it_is,
            skips(Unrestored.add),
        ),
        "a restore overwrites a group": (
            test_restore_never_overwrites_a_group,
            returns(copy._is_blank, True),
        ),
    }
)
