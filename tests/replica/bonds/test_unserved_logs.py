"""A node does not bootstrap a group beside a log that it does not serve, and every printed remedy works."""

import asyncio
import re
import shlex
from pathlib import Path
from typing import Any

import pytest

from mosaik import GroupKey, GroupTerminated, Network
from mosaik.cli import main
from mosaik.cli.output import format_problems
from mosaik.config import Config
from mosaik.errors import StorageMismatch
from mosaik.groups import Observer
from mosaik.machines import Counter
from mosaik.primitives.ids import Digest
from mosaik.replica.bonds import bootstrap_guard
from mosaik.storage.framework.store import EngineStore
from mosaik.storage.offline import open_offline
from mosaik.transport import MemoryHub
from tests.replica.bonds.discovering import has_log
from tests.storage.stores import require
from tests.support.fakes import KEY, fast
from tests.support.members import AnyGroup, Members, Settings
from tests.support.probes import replica_of, report_of
from tests.waiting import leave_time, until

NEW_KEY = GroupKey.from_secret("a key that replaces the first")
TIMES = {"heartbeat_interval": 0.02, "bootstrap_delay": 0.01}
WAIT = 0.05
NODE = Settings(network={}, memory_links=True)


class Second(Counter):
    def signature(self) -> Digest:
        return Digest("a second counter")


class Third(Counter):
    def signature(self) -> Digest:
        return Digest("a third counter")


@pytest.fixture(autouse=True)
def _short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    require("lmdb")
    monkeypatch.setattr(bootstrap_guard, "JOIN_TIMEOUT", WAIT)


def group_of(key: GroupKey = KEY, machine: type[Counter] = Counter, **consensus: Any) -> Settings:
    return Settings(key=key, machine=machine, storage="lmdb", consensus=fast(**TIMES, **consensus))


async def add(group: AnyGroup) -> int:
    await group.when().online()
    return int((await group.execute(Counter.Increment(1))).result)


async def add_once(members: Members, directory: Path, *arguments: Any, **consensus: Any) -> int:
    node = await members.add(NODE, directory=directory)
    count = await add(node.join(group_of(*arguments, **consensus)))
    await node.stop()
    return count


async def refusal(group: AnyGroup) -> StorageMismatch:
    async with group:
        with pytest.raises(GroupTerminated, match="does not serve") as ended:
            await group.when().online()
    assert isinstance(ended.value.__cause__, StorageMismatch)
    return ended.value.__cause__


def printed(error: Exception, command: str) -> list[str]:
    [text] = re.findall(rf"`mosaik (log {command} [^`]+)`", str(error))
    return shlex.split(text)


def codes(group: AnyGroup) -> list[str]:
    return [each.code for each in report_of(group).problems]


def rebind_options(directory: Path, machine: type[Counter]) -> list[str]:
    config = fast(**TIMES)
    values = "".join(f"{name} = {getattr(config, name)}\n" for name in config.components)
    key_file = directory / "group.key"
    if not key_file.exists():
        KEY.write_file(key_file)
    (directory / "mosaik.toml").write_text(
        '[network]\nname = "test"\ndata_dir = "."\n[storage]\nurl = "lmdb"\n[group]\n'
        f'key_file = "group.key"\nmachine = "{machine.__module__}:{machine.__name__}"\n'
        f"[consensus]\n{values}"
    )
    return ["--config", str(directory / "mosaik.toml")]


# -- the refusal and its remedies -------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(("part", "changed"), [("key", (NEW_KEY,)), ("machine", (KEY, Second))])
async def test_changed_key_or_machine_is_refused_at_every_start_until_the_printed_reset(
    members: Members, part: str, changed: tuple[Any, ...], tmp_path: Path
) -> None:
    directory = tmp_path / "data dir"
    await add_once(members, directory)
    command: list[str] = []
    for count in (2, 3):
        node = await members.add(NODE, directory=directory)
        error = await refusal(node.join(group_of(*changed)))
        async with node.join(group_of()) as old:
            assert await add(old) == count
        await node.stop()
        assert (error.part, old.id.short in str(error)) == (part, True)
        assert f"To move the log to this {part}, run `mosaik log rebind" in str(error)
        command = printed(error, "reset")
    assert main([*command, "--yes"]) == 0
    assert await add_once(members, directory, *changed) == 1


async def test_changed_machine_in_a_changed_store_is_refused_until_the_printed_reset(
    members, tmp_path
):
    await add_once(members, tmp_path)
    moved = group_of(KEY, Second) | Settings(storage="sqlite")
    for _ in range(2):
        node = await members.add(NODE, directory=tmp_path)
        error = await refusal(node.join(moved))
        await node.stop()
    assert await add_once(members, tmp_path) == 2
    assert main([*printed(error, "reset"), "--yes"]) == 0
    node = await members.add(NODE, directory=tmp_path)
    assert await add(node.join(moved)) == 1


@pytest.mark.slow
async def test_group_of_the_same_key_starts_in_another_store_beside_a_served_one(members, tmp_path):
    await add_once(members, tmp_path)
    node = await members.add(NODE, directory=tmp_path)
    beside = group_of(KEY, Second) | Settings(storage="sqlite")
    async with node.join(beside) as new, node.join(group_of()) as old:
        assert (await add(new), await add(old)) == (1, 2)


@pytest.mark.slow
async def test_printed_rebind_moves_only_the_named_log_to_the_refused_machine(
    members: Members, tmp_path: Path
) -> None:
    await add_once(members, tmp_path)
    await add_once(members, tmp_path, KEY, Second, allow_unserved_logs=True)
    node = await members.add(NODE, directory=tmp_path)
    async with node.join(group_of(KEY, Second)):
        command = printed(await refusal(node.join(group_of(KEY, Third))), "rebind")
    await node.stop()
    assert main([*command, *rebind_options(tmp_path, Second)]) == 1, "it would replace a used log"
    options = rebind_options(tmp_path, Third)
    assert main(["log", "rebind", *options]) == 1, "two logs could be meant"
    assert main([*command, *options]) == 0
    assert [await add_once(members, tmp_path, KEY, each) for each in (Third, Second)] == [2, 2]


@pytest.mark.slow
async def test_rebind_without_a_group_ignores_the_log_of_a_refused_join(
    members: Members, tmp_path: Path
) -> None:
    await add_once(members, tmp_path)
    node = await members.add(NODE, directory=tmp_path)
    await refusal(node.join(group_of(KEY, Second)))
    await node.stop()
    assert main(["log", "rebind", *rebind_options(tmp_path, Second)]) == 0
    assert await add_once(members, tmp_path, KEY, Second) == 2


@pytest.mark.slow
async def test_log_whose_commands_are_all_pruned_still_prevents_the_bootstrap(
    members: Members, tmp_path: Path
) -> None:
    await add_once(members, tmp_path)
    node = await members.add(NODE, directory=tmp_path)
    async with node.join(group_of()) as group:
        await group.when().online()
        await group.snapshot()
    await node.stop()
    with open_offline("lmdb", data_dir=tmp_path) as store:
        log = store.log(store.logs()[0])
        assert log.snapshot is not None
        log.prune_prefix(log.snapshot.last_included.index)
        assert log.last_pruned.index > log.hard_state.first_command
    node = await members.add(NODE, directory=tmp_path)
    await refusal(node.join(group_of(NEW_KEY)))


@pytest.mark.slow
async def test_every_node_of_a_cluster_fails_after_a_change_of_the_key(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bootstrap_guard, "JOIN_TIMEOUT", 0.5)
    cluster = [await members.add(NODE) for _ in range(3)]
    groups = [node.join(group_of(bootstrap_expect=3)) for node in cluster]
    for group in groups:
        await add(group)
    await asyncio.gather(*(group.close() for group in groups))
    await asyncio.gather(
        *(refusal(node.join(group_of(NEW_KEY, bootstrap_expect=3))) for node in cluster)
    )


# -- what is allowed --------------------------------------------------------------------------------


@pytest.mark.slow
async def test_groups_that_share_a_key_or_a_machine_start_one_after_another_in_any_order(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scans: list[EngineStore] = []
    scan = EngineStore.logs_with_commands

    def counted(store: EngineStore) -> Any:
        scans.append(store)
        return scan(store)

    monkeypatch.setattr(EngineStore, "logs_with_commands", counted)
    identities = [(key, machine) for key in (KEY, NEW_KEY) for machine in (Counter, Second)]
    for count in (1, 2):
        node = await members.add(NODE, directory=tmp_path)
        groups: list[AnyGroup] = []
        for key, machine in identities:
            groups.append(node.join(group_of(key, machine)))
            assert await add(groups[-1]) == count
        assert [codes(group) for group in groups] == [[]] * 4
        await node.stop()
        identities.reverse()
    assert len(scans) == 2, "the groups of a store share one list"


@pytest.mark.slow
async def test_new_group_bootstraps_once_the_old_one_is_joined_during_the_wait(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bootstrap_guard, "JOIN_TIMEOUT", 60)
    await add_once(members, tmp_path)
    node = await members.add(NODE, directory=tmp_path)
    async with node.join(group_of(NEW_KEY)) as new:
        await until(lambda: replica_of(new).guard._blocked_at is not None)
        assert codes(new) == ["not_bootstrapped"]
        async with node.join(group_of()):
            assert await add(new) == 1


@pytest.mark.slow
async def test_closed_group_prevents_a_bootstrap_only_with_commands_and_until_it_is_left(
    members: Members, tmp_path: Path
) -> None:
    node = await members.add(NODE, directory=tmp_path)
    async with node.join(group_of(NEW_KEY, Third)) as keeps_store_open:
        await keeps_store_open.when().online()
        async with node.join(group_of(KEY, Second)) as empty:
            await empty.when().online()
        async with node.join(group_of()) as old:
            await add(old)
        await refusal(node.join(group_of(NEW_KEY)))
        async with node.join(group_of()) as old:
            await old.when().online()
            await old.leave(end_cluster=True)
        async with node.join(group_of(NEW_KEY)) as new:
            assert await add(new) == 1


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"bootstrap_expect": 2}, {"leadership": Observer()}])
async def test_node_that_would_not_bootstrap_waits_for_its_cluster_and_joins_it(
    members: Members, settings: dict[str, Any], tmp_path: Path
) -> None:
    await add_once(members, tmp_path / "late")
    member = await members.add(NODE, directory=tmp_path / "member")
    async with member.join(group_of(NEW_KEY)) as group:
        await add(group)
    node = await members.add(NODE, directory=tmp_path / "late")
    async with node.join(group_of(NEW_KEY, **settings)) as late:
        await until(lambda: "unserved_logs" in codes(late))
        await leave_time(4 * WAIT)
        assert not has_log(late)
        async with member.join(group_of(NEW_KEY)) as group:
            assert await add(late) == 2
            messages = [each.message for each in (await group.inspect()).problems]
            assert any("reports a problem: unserved logs" in each for each in messages)


# -- the status -------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_unrelated_log_is_a_problem_in_the_status_until_its_group_is_joined(
    members: Members, tmp_path: Path
) -> None:
    await add_once(members, tmp_path)
    node = await members.add(NODE, directory=tmp_path)
    async with node.join(group_of(NEW_KEY, Second)) as group:
        await add(group)
        await until(lambda: codes(group) == ["unserved_logs"])
        report = await group.inspect()
        async with node.join(group_of()) as old:
            await old.when().online()
            assert codes(group) == []
        assert codes(group) == ["unserved_logs"]
        closing = asyncio.create_task(group.close())
        await asyncio.sleep(0)
        assert codes(group) == [], "a node that stops ends its groups one after another"
        await closing
    await node.stop()
    assert report.log is not None
    assert report.log.unserved == (old.id.hex(),)
    assert old.id.short in report.problems[0].message


@pytest.mark.slow
async def test_configured_setting_allows_the_bootstrap_and_lists_the_log_without_a_problem(
    members: Members, tmp_path: Path
) -> None:
    """It joins by itself, because the harness always replaces the node's parameters."""
    await add_once(members, tmp_path)
    (tmp_path / "mosaik.toml").write_text(
        '[storage]\nurl = "lmdb"\n[consensus]\nallow_unserved_logs = true\nbootstrap_delay = 0.1'
    )
    config = Config.load(tmp_path / "mosaik.toml")
    async with (
        Network("test", data_dir=tmp_path, transport=MemoryHub().bind, config=config) as node,
        node.groups().with_key(NEW_KEY).with_state_machine(Counter()).join() as group,
    ):
        assert await add(group) == 1
        report = await group.inspect()
    assert report.problems == ()
    assert re.fullmatch("unserved logs: [0-9a-f]{10}", format_problems(report)[-1])
