"""Ways to leave a member's state behind its log, without blocking the event loop that all members share."""

import asyncio
from collections.abc import AsyncGenerator, Generator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from unittest.mock import patch

from mosaik.replica.snapshots.inventory import Inventory
from mosaik.replica.snapshots.restore import Restorer
from tests.support.members import Member
from tests.support.probes import applier_of, port_of


@contextmanager
def hold_applying(*members: Member) -> Generator[None]:
    """Let these members store entries as usual, but apply none."""
    with ExitStack() as stack:
        for member in members:
            stack.callback(port_of(member.group).wake)
            stack.enter_context(patch.object(applier_of(member.group), "advance"))
        yield


@asynccontextmanager
async def restoring(member: Member) -> AsyncGenerator[None]:
    """Restart a follower, whose restore of its snapshot then lasts until the end of the block."""
    finish, restore = asyncio.Event(), Restorer.restore

    async def restore_slowly(restorer: Restorer, inventory: Inventory | None) -> bool:
        await finish.wait()
        return await restore(restorer, inventory)

    await member.group.snapshot()
    await member.stop()
    with patch.object(Restorer, "restore", restore_slowly):
        try:
            await member.join().when().leader_elected()
            await asyncio.sleep(0.5)  # Virtual time, in which it connects to all members.
            assert applier_of(member.group).is_suspended
            yield
        finally:
            finish.set()
