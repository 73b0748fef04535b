"""What `execute` and its siblings return has no truth value, so a forgotten `.result` raises."""

import pytest

from mosaik import Machine, command, query
from mosaik.testing import MemoryGroup
from mosaik.testing.processes.node import NodeResult
from tests.support.members import SERVING

APPLIED = r"was applied at index \d+; do not repeat it.*Test its \.result$"


class Seats(Machine, name="seats"):
    owners: dict[str, str] = {}

    @command
    def reserve(self, who: str) -> bool:
        return self.owners.setdefault("A1", who) == who

    @query
    def is_free(self) -> bool:
        return not self.owners


def assert_no_truth_value(first, second, batch, answer):
    assert (first.result, second.result, batch.results) == (True, False, [False])
    assert first < second
    for applied in first, second:
        with pytest.raises(TypeError, match=APPLIED):
            bool(applied)
    with pytest.raises(TypeError, match=r"were applied.*Test its \.results"):
        bool(batch)
    assert answer.result is False
    with pytest.raises(TypeError, match=r"Test its \.result$"):
        bool(answer)


@pytest.mark.parametrize("is_client", [False, True])
async def test_result_of_a_group_or_client_has_no_truth_value(members, is_client):
    member = await members.start(SERVING, machine=Seats)
    async with member.client(Seats()) as client:
        handle = client if is_client else member.group
        first = await handle.execute(Seats.reserve("ann"))
        second = await handle.execute(Seats.reserve("bob"))
        batch = await handle.execute_many([Seats.reserve("bob")])
        assert_no_truth_value(first, second, batch, await handle.query_at(Seats.is_free()))
    assert await member.group.when().committed().reaches(batch) >= second


def test_result_of_the_blocking_api_has_no_truth_value():
    with MemoryGroup(Seats) as group:
        first, second = group.execute(Seats.reserve("ann")), group.execute(Seats.reserve("bob"))
        batch = group.execute_many([Seats.reserve("bob")])
        assert_no_truth_value(first, second, batch, group.query_at(Seats.is_free()))


def test_result_of_a_node_process_has_no_truth_value():
    with pytest.raises(TypeError, match=APPLIED):
        bool(NodeResult(7, result=False))
