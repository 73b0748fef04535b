"""Members take snapshots at the same index, and report states that differ there."""

import asyncio
import logging
import re
from collections.abc import Iterable
from typing import Any

import pytest

from mosaik.machines import Counter, KeyValue, Map
from mosaik.machines.key_value import Put, Transaction
from mosaik.replica.snapshots import digests
from mosaik.state_machine.values.result_codec import ResultCodec
from tests.replica.snapshots.sole_voter import ONE
from tests.support.fakes import fast
from tests.support.members import AnyGroup, AnyMachine, Members
from tests.support.probes import applier_of, snapshots_of
from tests.waiting import until


@pytest.fixture(autouse=True)
def debug_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "mosaik.groups")


async def start_volatile(members: Members, machines: Iterable[AnyMachine]) -> list[AnyGroup]:
    """Start a group of three, and return the handles in the order of the machines."""
    consensus = fast(bootstrap_expect=3, election_timeout=1)
    for machine in machines:
        member = await members.add(directory=None, storage=None, consensus=consensus)
        member.node.durable = False
        member.join(machine=machine, snapshots={"entries": 200})
    await asyncio.gather(*(group.when().online() for group in members.groups))
    return members.groups


def equal_at(caplog: pytest.LogCaptureFixture) -> list[int]:
    return [int(index) for index in re.findall(r"state at index (\d+) equals", caplog.text)]


async def snapshot_all(groups: list[AnyGroup]) -> int:
    index = await groups[0].execute(ONE)
    for group in groups:
        await group.when().committed().reaches(index)
        await group.snapshot()
    return int(index)


@pytest.mark.slow
async def test_members_out_of_phase_compare_at_one_index_under_load(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    groups = await start_volatile(members, [Map(int, int) for _ in range(3)])
    for group in groups:
        await group.execute_many([Map.Insert(key, key) for key in range(30)])
        await group.snapshot()

    def all_compared() -> bool:
        indices = equal_at(caplog)
        return any(indices.count(index) == 6 for index in indices)

    async def write(group: AnyGroup) -> None:
        while not all_compared():
            assert group.applied < 5000, "the members never compared their states"
            await asyncio.gather(*(group.execute(Map.Insert(key, 1)) for key in range(7)))

    await asyncio.gather(*map(write, groups))
    assert "differ" not in caplog.text


@pytest.mark.slow
async def test_point_inside_batch_is_captured_exactly(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    groups = await start_volatile(members, [Counter() for _ in range(3)])
    point = await groups[0].execute(ONE) + 5
    for group in groups:
        snapshots_of(group).digests.point = point
    await groups[0].execute_many([ONE] * 50)
    await until(lambda: equal_at(caplog) == [point] * 6)


@pytest.mark.slow
async def test_difference_without_majority_is_reported_until_states_are_equal(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    machines = [Counter() for _ in range(3)]
    groups = await start_volatile(members, machines)
    machines[2]._value += 1
    machines[1]._value += 2
    await groups[0].execute_many([ONE] * 200)
    await until(lambda: caplog.text.count("differ at index") == 6)
    index, peers = groups[0].applied, [member.peer for member in members]
    assert (await groups[0].inspect()).diverged == {peer.hex(): index for peer in peers[1:]}
    assert (await groups[2].inspect()).diverged == {peer.hex(): index for peer in peers[:2]}
    errors = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    expected = f"{peers[0].short} (this node) and {peers[2].short} differ at index {index}"
    assert any(expected in message for message in errors)

    await groups[0].execute(Counter.Reset(0))
    later = await snapshot_all(groups)
    await until(lambda: equal_at(caplog).count(later) == 6)
    assert (await groups[2].inspect()).diverged == {}


async def test_member_with_results_cached_as_tokens_is_equal_and_answers_retry(
    members: Members, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = await start_volatile(members, [KeyValue() for _ in range(3)])
    old, new, _ = (applier_of(group).sessions for group in groups)
    command = Transaction(then=(Put("a", b"1"),))
    with monkeypatch.context() as patch:
        patch.setattr(old, "codec", ResultCodec([KeyValue().result_type]))
        first = await groups[0].execute(command, idempotency_key="once")
    retry = await groups[0].execute(command, idempotency_key="once")
    assert retry.result == first.result
    index = await groups[0].execute(Put("b", b"2"))
    for group in groups:
        await group.when().committed().reaches(index)
        await group.snapshot()
    assert [*old.keys.rows()] != [*new.keys.rows()]
    await until(lambda: equal_at(caplog).count(index) == 6 or "differ" in caplog.text)
    assert "differ" not in caplog.text


async def test_states_from_different_code_versions_are_not_compared(
    members: Members, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def machines() -> Iterable[Counter]:
        yield from (Counter(), Counter())
        monkeypatch.setattr(digests, "__version__", "next")
        yield odd

    odd = Counter()
    groups = await start_volatile(members, machines())
    odd._value += 1
    await snapshot_all(groups[::-1])
    await until(lambda: len(equal_at(caplog)) == 2)
    assert "differ" not in caplog.text


@pytest.mark.parametrize("value", [set[str], list[frozenset[str]]])
def test_map_whose_bytes_depend_on_hash_seed_has_no_digest(value: Any) -> None:
    assert Map[str, Any](str, value).state_digest() is None
    assert Map[str, Any](str, dict[str, int]).state_digest() is not None


def test_subclass_with_own_snapshot_has_no_digest() -> None:
    class Extended(Counter):
        def snapshot(self) -> Iterable[bytes]:
            return super().snapshot()

    assert Extended().state_digest() is None
