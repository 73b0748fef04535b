"""The record of the previous release is replaced once every member has left it, and the rows allow it."""

import asyncio
from contextlib import chdir, suppress
from pathlib import Path

import pytest

from bench.commits import wrapper_of
from mosaik import Operator
from mosaik.errors import GroupError, GroupTerminated, VersionNotInForce
from mosaik.schema.recorded import is_typed
from mosaik.state import StateReader
from mosaik.state.text import to_json
from mosaik.testing import Cluster, ClusterNode
from tests.golden.previous_release import edits, shop
from tests.golden.previous_release.client import TIMEOUT
from tests.golden.previous_release.deployment import Release, log_of
from tests.golden.previous_release.sole_node import load, running
from tests.platforms import needs_posix
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.real_time, needs_posix("env")]

CONVERSION = "the schema format of mosaik 0.12, which 0.11 cannot read (ends the way back)"
ZOO = "from tests.golden.previous_release import zoo\nShop = zoo.machine_of(zoo.SPECIMENS)"


async def test_unchanged_classes_of_every_kind_are_no_change_and_convert(
    tmp_path: Path, old: Release
) -> None:
    (before,) = (await old.visit("use", {tmp_path: ZOO})).values()
    assert before.startswith("serves"), before
    machine = load(ZOO)
    async with running(tmp_path, machine, auto_upgrade=False) as group:
        assert (await group.inspect()).pending_changes == (CONVERSION,)
        assert f"serves {await group.query(machine.everything())}" == before
        await group.backup(tmp_path / "flat")
        await group.upgrade()
        assert f"serves {await group.query(machine.everything())}" == before
        await group.execute(machine.use())

        inventory = group._running.snapshots.inventory
        assert inventory is not None
        await until(lambda: inventory.recorded is not None, TIMEOUT / 2)
        assert inventory.recorded is not None
        assert is_typed(inventory.recorded.metadata.machine)
        await group.backup(tmp_path / "typed")
    flat, typed = (StateReader(tmp_path / name).state() for name in ("flat", "typed"))
    for each in flat.attributes():
        shown = [repr(to_json([*state.rows(each.name)])) for state in (flat, typed)]
        assert shown[0].replace("shop.v1:tagged[x]", "Tagged") == shown[1]


SLOPPY = edits.edited(
    ('self.place("now")', 'self.place("now")\n        self.orders[7] = Order(None)'),
    ("each.item for", "str(each.item) for"),
    ("limit: int = 5", "limit: int = 5\n    old: list[Old] = []"),
    ("@query", "@command\n    def mend(self) -> None: self.orders[7].item = 'mended'\n    @query"),
    imports="from typing import *\nfrom mosaik import Retired\nclass Old(TypedDict): x: int",
)
#: Each release, and what the row holds after it.
REPAIRS = {
    "command": (SLOPPY, "mended"),
    "type": (edits.edited(("item: str\n", "item: str | None\n"), source=SLOPPY), "None"),
    "migration": (
        edits.edited(
            ('name="shop"', 'name="shop", version=2'),
            ("list[Old]", "Annotated[list[Old], Retired(2)]"),
            ("@query", "def migrate(self, version): self.mend()\n    @query"),
            source=SLOPPY,
        ),
        "mended",
    ),
}


async def test_row_that_contradicts_the_code_is_named_and_can_be_repaired(
    tmp_path: Path, old: Release
) -> None:
    codes = {tmp_path / name: SLOPPY for name in REPAIRS}
    await old.visit("use", codes)
    machine = load(SLOPPY)
    for directory in codes:
        async with running(directory, machine) as group:
            with pytest.raises(VersionNotInForce, match=r"orders\[7\] holds None in Order\.item"):
                await group.upgrade()
            assert "Shop.orders[7] holds None" in (await group.inspect()).pending_reason
            await group.execute(machine.place("next"))
    assert set((await old.visit("start", codes)).values()) == {"serves 5 now None next"}

    for name, (source, item) in REPAIRS.items():
        machine = load(source)
        async with running(tmp_path / name, machine) as group:
            if name == "command":
                await group.execute(machine.mend())
            await group.upgrade()
            assert not (await group.inspect()).pending_changes
            assert await group.query(machine.everything()) == f"5 now {item} next"


async def test_class_that_is_renamed_with_the_upgrade_needs_its_tag(
    tmp_path: Path, old: Release
) -> None:
    await old.visit("use", {tmp_path: edits.ORIGINAL})
    renamed = edits.ORIGINAL.replace("Order", "Sale")
    with pytest.raises(GroupTerminated, match="__tag__"):
        async with running(tmp_path, load(renamed)):
            pass
    machine = load(renamed.replace("Sale:", 'Sale:\n    __tag__ = "Order"'))
    async with running(tmp_path, machine) as group:
        await group.upgrade()
        assert await group.query(machine.everything()) == "5 now"


async def test_mixed_group_bootstraps_grows_and_can_go_back_until_it_is_upgraded(
    tmp_path: Path, old: Release, new: Release
) -> None:
    consensus = {"bootstrap_delay": 0.1, "election_timeout": 2.0, "auto_upgrade": False}
    cluster = Cluster(
        tmp_path,
        machine=f"{shop.__name__}:Shop",
        consensus=consensus | {"bootstrap_expect": 2},
        wrapper=wrapper_of(Path()),
    )
    first, second, third = cluster
    placed: list[str] = []

    async def run(release: Release, *nodes: ClusterNode) -> None:
        for node in nodes:
            if was_running := node.is_running:
                await node.stop(timeout=TIMEOUT)
            with chdir(release.source):
                await node.start(timeout=TIMEOUT)
            if was_running:
                await node.wait_online(timeout=TIMEOUT)

    async def serve(leader: ClusterNode) -> None:
        await leader.wait_online(timeout=TIMEOUT)
        while (await operator.status(leader.address)).role != "leader":
            with suppress(GroupError):  # It may not be a voter yet.
                await operator.transfer_leadership(leader.peer)
            await asyncio.sleep(0.05)
        placed.append(str(len(placed)))
        await client.execute(shop.Shop.place(placed[-1]))
        assert await client.query(shop.Shop.everything()) == f"5 {' '.join(placed)}"

    operator = Operator(
        cluster.network, bootstrap=cluster.addresses, key=cluster.key, timeout=TIMEOUT
    )
    try:
        await run(new, first)
        await run(old, second)
        async with (
            asyncio.timeout(5 * TIMEOUT),
            operator,
            cluster.client(timeout=TIMEOUT) as client,
        ):
            await serve(first)
            await run(old, third)
            for leader in third, first:
                await serve(leader)
                with pytest.raises(VersionNotInForce):
                    await operator.upgrade()

            await run(new, second, third)
            await until(lambda: "speaks protocol version 7" in log_of(first), TIMEOUT)
            await serve(first)
            await run(old, *cluster)
            await serve(second)

            await run(new, *cluster)
            await serve(first)
            while "mosaik upgrade" not in (await operator.status()).pending_reason:
                await asyncio.sleep(0.05)
            await operator.upgrade()
            await second.stop(timeout=TIMEOUT)
            await run(old, second)
            await until(lambda: not second.is_running, TIMEOUT)
            assert "this data needs mosaik 0.12" in log_of(second)
            await serve(first)
            await run(new, second)
            await serve(second)
    finally:
        await cluster.kill()


async def test_new_index_does_not_end_the_way_back(tmp_path: Path) -> None:
    original = load(edits.ORIGINAL)
    async with running(tmp_path, original) as group:
        await group.execute(original.place("tea"))
    async with running(tmp_path, load(edits.INDEX), auto_upgrade=False) as group:
        assert (await group.inspect()).pending_changes == ("index Shop.by_item",)
        await group.upgrade()
    original = load(edits.ORIGINAL)
    async with running(tmp_path, original) as group:
        await group.execute(original.place("jam"))
        assert await group.query(original.everything()) == "5 tea jam"
