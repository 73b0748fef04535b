"""When a group learns that every member speaks a new protocol version."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager
from typing import Final

import pytest
from msgspec.structs import replace

from mosaik.groups import Observer
from mosaik.replica.apply.versions.activation import Activation
from mosaik.replica.apply.versions.protocol import GroupProtocol
from mosaik.replica.bonds.versions import SUPPORTED, VersionRange
from tests.groups.upgrades.support import V1, V2, Add, Node, Nodes, speaking
from tests.planting import Change, edits
from tests.support.probes import applier_of, machine_host_of
from tests.waiting import until

PREVIOUS: Final = SUPPORTED.highest
NEXT: Final = PREVIOUS + 1


@pytest.fixture(autouse=True)
def next_release() -> Iterator[None]:
    with speaking(VersionRange(PREVIOUS, NEXT)):
        yield


def previous_release() -> AbstractContextManager[None]:
    return speaking(SUPPORTED)


def is_allowed(node: Node) -> bool:
    return machine_host_of(node.group).activation.protocol.allows(NEXT)


async def recorded(node: Node) -> int:
    """Return the recorded version, after the leader has had a turn to raise it."""
    for _ in range(2):
        await node.group.upgrade()
        await node.group.execute(Add(0))
    return applier_of(node.group).protocol


async def test_new_group_starts_with_protocol_and_keeps_it_in_snapshot(nodes: Nodes) -> None:
    (node,) = await nodes.form(V1())
    assert is_allowed(node)
    await node.group.execute(Add(1))
    await node.group.snapshot()
    with previous_release():  # It records nothing itself.
        await node.restart(V1())
    assert await recorded(node) == NEXT
    assert not is_allowed(node)


async def test_protocol_is_recorded_without_changing_version_in_force(nodes: Nodes) -> None:
    with previous_release():
        (node,) = await nodes.form(V1())
    before = applier_of(node.group).machine_spec
    await node.restart(V2(), auto_upgrade=False)
    await until(lambda: is_allowed(node))
    assert applier_of(node.group).machine_spec == replace(before, protocol=NEXT)
    await node.group.upgrade()
    assert is_allowed(node)


@pytest.mark.slow
async def test_protocol_waits_for_old_observer_and_for_member_without_bond(nodes: Nodes) -> None:
    with previous_release():
        first, second, third = await nodes.form(V1(), V1(), V1())
        observer = await nodes.add()
        await observer.start(V1(), leadership=Observer()).when().online()
    for node in (first, second, third):
        await node.restart(V1())
    await until(lambda: all(len(list(node.group.bonds())) == 3 for node in nodes))
    assert await recorded(first) == PREVIOUS
    await third.group.close()  # It may come back with any code.
    await observer.restart(V1(), leadership=Observer())
    await until(lambda: len(list(observer.group.bonds())) == 2)
    assert await recorded(first) == PREVIOUS
    assert not is_allowed(first)
    third.start(V1())
    await until(lambda: all(map(is_allowed, nodes)))


@pytest.mark.slow
async def test_recorded_protocol_outlasts_outage_but_pauses_for_rolled_back_member(
    nodes: Nodes,
) -> None:
    await nodes.form(V1(), V1(), V1())
    leader, _, other = await nodes.by_role()
    await other.group.close()
    await until(lambda: len(list(leader.group.bonds())) == 1)
    assert is_allowed(leader)
    with previous_release():
        await other.start(V1()).when().online()
    await until(lambda: len(list(leader.group.bonds())) == 2)
    assert not is_allowed(leader)
    assert await recorded(leader) == NEXT
    await other.restart(V1())
    assert is_allowed(leader)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scenario", "bug"),
    [
        (
            test_protocol_waits_for_old_observer_and_for_member_without_bond,
            edits(Activation._due_spec, "len(bonded) < len(members)", "False"),
        ),
        (
            test_protocol_waits_for_old_observer_and_for_member_without_bond,
            edits(GroupProtocol.common_to, "min(", "max("),
        ),
        (
            test_recorded_protocol_outlasts_outage_but_pauses_for_rolled_back_member,
            edits(GroupProtocol.allows, "self._member_bonds()", "()"),
        ),
    ],
    ids=["disconnected member", "old member", "rolled back member"],
)
async def test_scenario_detects_its_planted_bug(
    scenario: Callable[[Nodes], Awaitable[None]],
    bug: Change,
    nodes: Nodes,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bug.plant(monkeypatch)
    with pytest.raises(AssertionError):
        await scenario(nodes)
