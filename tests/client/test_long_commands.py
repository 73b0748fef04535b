"""The leader decodes a long command once, and each run gets arguments of its own."""

from dataclasses import dataclass

import pytest

from mosaik import Machine, command
from tests.support.members import SERVING, Members

#: The first number of each `Batch` that was created or decoded.
created: list[int] = []


@dataclass
class Batch:
    numbers: list[int]

    def __post_init__(self) -> None:
        created.append(self.numbers[0])


class Drain(Machine, name="drain"):
    @command
    def pop(self, batch: Batch) -> int:
        return batch.numbers.pop()


async def test_leader_decodes_a_long_command_of_a_client_once(members: Members) -> None:
    member = await members.start(SERVING, machine=Drain)
    async with member.client(Drain()) as client:
        pending = client.execute(Drain.pop(Batch([*range(2000)])))
        created.clear()
        assert (await pending).result == 1999
        assert created == [0]


@pytest.mark.slow_variants
@pytest.mark.parametrize("counts", [(1500, 1500), (1500, 1501)])
async def test_long_commands_in_one_batch_get_their_own_arguments(
    counts: tuple[int, int], members: Members
) -> None:
    member = await members.start(SERVING, machine=Drain)
    async with member.client(Drain()) as client:
        pending = [client.execute(Drain.pop(Batch([*range(count)]))) for count in counts]
        assert [(await each).result for each in pending] == [count - 1 for count in counts]
