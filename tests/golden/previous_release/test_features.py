"""Additions wait for members of the previous release, which serves this release's data or stops."""

import asyncio
import shutil
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, nullcontext, suppress
from operator import methodcaller
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

import pytest

from bench.commits import wrapper_of
from mosaik import CommandFailed, Group, Network, Operator
from mosaik.errors import AdditionNotInForce, GroupError, VersionNotInForce
from mosaik.testing import Cluster
from tests.golden.previous_release import edits, shop
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import BARRIER, Release
from tests.golden.previous_release.sole_node import load, running
from tests.platforms import needs_posix

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]


@asynccontextmanager
async def leading(cluster: Cluster, machine: Any) -> AsyncGenerator[Group[Any, Any, Any]]:
    """Run one more member in this process, and make it the leader."""
    data_dir = cluster.directory / "new"
    async with (
        asyncio.timeout(TIMEOUT),
        Network(cluster.network, bootstrap=cluster.addresses, data_dir=data_dir) as network,
        Operator(cluster.network, bootstrap=cluster.addresses, key=cluster.key) as operator,
    ):
        builder = network.groups().with_key(cluster.key).with_state_machine(machine())
        stored = builder.with_log_storage("sqlite").with_consensus_config(cluster.consensus)
        async with stored.join() as group:
            await group.when().online()
            while not group.is_leader:
                with suppress(GroupError):  # It may not be a voter yet.
                    await operator.transfer_leadership(network.peer)
                await asyncio.sleep(0.05)
            await group.when().online()
            yield group


async def import_and_operate(group: Group[Any, Any, Any], machine: Any, items: str) -> None:
    """An import needs no other member, unlike the new operations."""
    assert await group.execute_each(map(machine.place, items)) == len(items)
    for operation in group.purge, lambda: group.retry_timer("any"):
        with pytest.raises(VersionNotInForce, match=r"needs mosaik 0\.12 on every member"):
            await operation()


async def test_new_features_work_or_are_refused_beside_old_members(
    tmp_path: Path, old: Release
) -> None:
    cluster = Cluster(
        tmp_path,
        nodes=2,
        machine=f"{shop.__name__}:Shop",
        consensus={"bootstrap_delay": 0.1, "election_timeout": 2.0},
        wrapper=wrapper_of(old.source),
    )
    async with cluster, cluster.client() as client:
        await client.execute(shop.Shop.place("first"))
        for source in (
            edits.INDEX,
            edits.FIELD,
            edits.TYPE,
            edits.KEY_TYPE,
            edits.TASK,
            edits.BACKFILL,
        ):
            machine = load(source)
            async with leading(cluster, machine) as group:
                with pytest.raises(AdditionNotInForce):
                    await group.execute(machine.use())
                with pytest.raises(VersionNotInForce, match=r"run mosaik 0\.11"):
                    await group.upgrade()

        machine = load(edits.RENAMES)
        async with leading(cluster, machine) as group:
            await import_and_operate(group, machine, "ab")
            while group.is_leader:
                with suppress(GroupError):
                    await group.transfer_leadership()
            await import_and_operate(group, machine, "cd")
            assert await group.query(machine.everything()) == "5 first a b c d"

        await client.execute_each(map(shop.Shop.place, ["e", "last"]))
        assert await client.query(shop.Shop.everything()) == "5 first a b c d e last"
        assert all(node.is_running for node in cluster)


class Case(NamedTuple):
    """The previous release starts a group with the original code, this one continues, and then it returns.

    Attributes:
        deployed: The code that this release runs.
        code: That with which the previous release returns.
        is_recorded: Whether the previous release has put the first of `deployed` in force.
        settings: Those of this release.
        operation: What an operator does at the end.
    """

    deployed: list[str]
    code: str
    outcome: str
    read_leases: tuple[float, ...] = ()
    is_recorded: bool = True
    settings: Mapping[str, bool] = MappingProxyType({"auto_upgrade": False})
    operation: Callable[[Group[Any, Any, Any]], Awaitable[object]] | None = None


SERVES = "serves 5 now now later later"
STOPS = "GroupTerminated"
CASES = {
    "unchanged": Case([edits.ORIGINAL], edits.ORIGINAL, SERVES),
    "safe mode": Case([edits.ORIGINAL], edits.ORIGINAL, SERVES, settings={"safe_mode": True}),
    "converted": Case([edits.ORIGINAL], edits.ORIGINAL, STOPS, settings={}),
    "converted index": Case([edits.INDEX], edits.INDEX, STOPS, settings={}),
    "converted with a field": Case(
        [edits.FIELD], edits.FIELD, STOPS, is_recorded=False, settings={}
    ),
    "converted rows on disk": Case(
        [edits.ORIGINAL], edits.ORIGINAL, STOPS, settings={"rows_on_disk": True}
    ),
    "rows on disk": Case(
        [edits.ORIGINAL],
        edits.ORIGINAL,
        SERVES,
        settings={"rows_on_disk": True, "auto_upgrade": False},
    ),
    "renames undone": Case([edits.RENAMES], edits.ORIGINAL, SERVES, is_recorded=False),
    "timer retried": Case(
        [edits.ORIGINAL], edits.ORIGINAL, SERVES, operation=methodcaller("retry_timer", "1")
    ),
    "purged": Case([edits.ORIGINAL], edits.ORIGINAL, STOPS, operation=methodcaller("purge")),
    # The timers get the default that this release has recorded.
    "pending argument": Case([edits.ARGUMENT], edits.ARGUMENT_DEFAULT, SERVES, is_recorded=False),
    "pending argument undone": Case([edits.ARGUMENT], edits.ORIGINAL, SERVES, is_recorded=False),
    "struct": Case([edits.STRUCT], edits.STRUCT, SERVES),
    "default undone": Case([edits.DEFAULT], edits.ORIGINAL, SERVES),
    "default": Case([edits.DEFAULT], edits.DEFAULT, SERVES),
    "failure": Case([edits.FAILURE, edits.ORIGINAL], edits.ORIGINAL, SERVES),
    "task": Case([edits.TASK], edits.TASK, SERVES),
    "index": Case([edits.INDEX], edits.INDEX, SERVES),
    "index as a table": Case([edits.INDEX], edits.PLAIN_TABLE, STOPS),
    "field": Case([edits.FIELD], edits.FIELD, SERVES),
    "command": Case([edits.COMMAND], edits.COMMAND, SERVES),
    # The first timer gets the recorded default, and not that of the code.
    "argument": Case(
        [edits.ARGUMENT, edits.ARGUMENT_DEFAULT],
        edits.ARGUMENT_DEFAULT,
        "serves 5 now now now! later later later!",
    ),
    "leases": Case([edits.ORIGINAL], edits.ORIGINAL, SERVES, read_leases=(0.05,)),
    "leases ended": Case([edits.ORIGINAL], edits.ORIGINAL, SERVES, read_leases=(0.05, 0)),
    "type": Case([edits.TYPE], edits.TYPE, "serves 0.0.0.1 now now later later"),
    "type undone": Case([edits.TYPE], edits.ORIGINAL, STOPS),
    "key type": Case([edits.KEY_TYPE], edits.KEY_TYPE, SERVES),
}


async def leave_data(directory: Path, case: Case) -> list[Path]:
    """Return the same state as a log, as a snapshot whose log is pruned, and as a backup."""
    log, snapshot, backup = (directory / each for each in ("log", "snapshot", "backup"))
    for number, source in enumerate(case.deployed):
        machine = load(source)
        async with running(log, machine, **case.settings) as group:
            with pytest.raises(CommandFailed) if source == edits.FAILURE else nullcontext():
                await group.execute(machine.use(), idempotency_key=str(number))
            for seconds in case.read_leases:
                await group.reconfigure(read_lease=seconds)
            if case.operation is not None:
                await case.operation(group)
    shutil.copytree(log, snapshot)
    backup.mkdir()
    async with running(snapshot, load(case.deployed[-1]), **case.settings) as group:
        await group.snapshot()
        await group.backup(backup / "backup")
    return [log, snapshot, backup]


def files_of(directory: Path) -> dict[Path, bytes]:
    """Return a node's snapshots and files of rows."""
    paths = [*directory.rglob("*.snap"), *directory.rglob("pages")]
    return {path: path.read_bytes() for path in paths}


async def test_previous_release_serves_data_correctly_or_stops(
    tmp_path: Path, old: Release
) -> None:
    logs = {tmp_path / name / "log": case for name, case in CASES.items()}
    await old.visit("use", dict.fromkeys(logs, edits.ORIGINAL))
    await old.visit("start", {at: it.deployed[0] for at, it in logs.items() if it.is_recorded})
    cases: dict[Path, Case] = {}
    for name, case in CASES.items():
        cases |= dict.fromkeys(await leave_data(tmp_path / name, case), case)
    files = {at: files_of(at) for at in cases}
    outcomes = await old.visit("wait", {at: case.code for at, case in cases.items()})
    # The restore itself meets the log format, so no node starts.
    assert outcomes.pop(tmp_path / "purged/backup") == "the backup is refused"
    del cases[tmp_path / "purged/backup"]
    wrong = [
        f"{at}: {it}" for at, it in outcomes.items() if it.partition(":")[0] != cases[at].outcome
    ]
    assert not wrong, "\n".join(wrong)

    for directory, case in cases.items():
        assert "log reset" not in outcomes[directory]
        assert (BARRIER in outcomes[directory]) == directory.parent.name.startswith("converted")
        if case.outcome == STOPS:  # The attempt has done no harm: this release continues.
            assert files_of(directory).items() >= files[directory].items(), directory
            machine = load(case.deployed[-1])
            async with running(directory, machine) as group:
                assert " now now" in await group.query(machine.everything())
