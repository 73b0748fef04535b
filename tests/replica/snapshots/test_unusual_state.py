"""Groups whose `Machine` holds values that no command could carry."""

from collections import deque
from fractions import Fraction
from typing import Any

import pytest

from mosaik import Machine, command, query
from mosaik.coordination import watch
from mosaik.errors import CommandFailed
from tests.replica.snapshots.sole_voter import ALONE
from tests.state_machine.values.everyday import Stock
from tests.support.members import Members


class Shares(Machine, name="shares"):
    parts: dict[str, Any] = {}

    @command
    def give(self, who: str, exact: bool) -> None:
        self.parts[who] = Fraction(1, 3) if exact else 3**100

    @query
    def part(self, who: str) -> Any:
        return self.parts[who]


@pytest.mark.slow
async def test_value_that_cannot_be_saved_fails_its_command_and_no_snapshot(
    members: Members,
) -> None:
    member = await members.join(ALONE, machine=Shares)
    group = member.group
    await group.execute(Shares.give("secret name", False))
    with pytest.raises(CommandFailed, match=r"Shares\.parts\[value\].*Fraction"):
        await group.execute(Shares.give("secret name", True))
    await group.snapshot()
    assert "secret" not in repr(await group.inspect())
    group = await member.restart()
    assert await group.query(Shares.part("secret name")) == 3**100


class Feed(Machine, name="feed"):
    recent: deque[Stock] = deque(maxlen=2)

    @command
    def add(self, name: str, bits: int = 1) -> deque[Any]:
        self.recent.append(Stock(name))
        self.recent[-1].used = 3
        self.emit("total", 2**bits)
        self.emit("recent", deque(each.content for each in self.recent))
        return self.recent

    @query
    def newest(self) -> dict[str, Any]:
        return {"stock": self.recent[-1], "names": {"a": 1}.keys()}


async def test_client_receives_what_the_state_holds_as_results_and_events(members: Members) -> None:
    member = await members.join(ALONE, machine=Feed)
    async with member.client(Feed()) as client:
        recent = (await client.execute(Feed.add("a", 64))).result
        assert (recent.maxlen, recent[0].used) == (2, 3)
        assert await client.query(Feed.newest()) == {"stock": recent[0], "names": ["a"]}
        events = watch(client, since=0)
        assert [(await anext(events)).value for _ in range(2)] == [2**64, deque(["a"])]
