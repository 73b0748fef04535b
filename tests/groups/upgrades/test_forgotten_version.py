"""A `StateMachine` whose commands have a `Since` mark above its version."""

from typing import Annotated

import msgspec
import pytest

from mosaik import Since, StateMachine
from mosaik.errors import CodecError
from mosaik.primitives.ids import Digest
from tests.support.members import Settings

REMEDY = "Set `version = 2`"


class Add(msgspec.Struct):
    amount: int
    bonus: Annotated[int, Since(2)] = 0


class Forgets(StateMachine[Add, None, int]):
    command_type = Add
    query_type = None
    result_type = int

    total = 0

    def reset(self):
        self.total = 0

    def signature(self):
        return Digest("forgets its version")

    def apply(self, command, context):
        self.total += command.amount + command.bonus
        return self.total

    def query(self, query):
        return self.total

    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, chunks):
        self.total = int(b"".join(chunks))


class Corrected(Forgets):
    version = 2


@pytest.fixture
def members(members):
    """Members with a data directory and the default snapshot policy."""
    members.defaults = Settings()
    return members


async def test_command_that_uses_the_addition_is_refused_until_the_version_is_set(members):
    (member,) = await members.form(1, machine=Forgets)
    async with member.client(Forgets()) as client:
        for sender in member.group, client:
            with pytest.raises(CodecError, match=REMEDY):
                await sender.execute(Add(1, bonus=10))
            with pytest.raises(CodecError, match=REMEDY):
                await sender.execute_many([Add(1), Add(1, bonus=10)])
            await sender.execute(Add(1))
    with pytest.raises(CodecError, match=REMEDY):
        await member.group.feed(Add(1, bonus=10))
    await member.stop()
    group = await member.start(machine=Corrected)
    await group.upgrade()
    assert (await group.execute(Add(1, bonus=10))).result == 13


@pytest.mark.slow
async def test_log_with_such_a_command_replays_and_keeps_it_through_the_remedy(members):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("mosaik.protocol.calls.command_codec.with_version_check", lambda *_: None)
        (member,) = await members.form(1, machine=Forgets)
    await member.group.execute(Add(1, bonus=10))
    await member.stop()
    group = await member.start()
    assert await group.query(None) == 11
    await group.snapshot()
    await member.stop()
    group = await member.start(machine=Corrected)
    assert await group.query(None) == 11
