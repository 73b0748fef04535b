"""Drives and inspects a member that runs one of the `releases`."""

from typing import Any

from mosaik.machines.schema.spec import revision_of
from tests.support.members import Member, Members
from tests.support.probes import applier_of, replica_of
from tests.waiting import until


async def run(member: Member, statement: str, key: str | None = None) -> None:
    await member.group.execute(member.machine.__class__.run(statement), idempotency_key=key)


async def read(member: Member, expression: str) -> Any:
    return await member.group.query(member.machine.__class__.read(expression))


def revision(member: Member) -> int | None:
    return revision_of(applier_of(member.group).machine_spec)


async def lead(member: Member, members: Members) -> None:
    """Make a node the leader, once all that run are connected."""
    running = [each for each in members if not replica_of(each.group).has_ended]
    await until(lambda: all(len(list(it.group.bonds())) == len(running) - 1 for it in running))
    await run(member, "pass")
    if (leader := await member.group.when().leader_elected()) != member.peer:
        (other,) = (each for each in running if each.peer == leader)
        await other.group.transfer_leadership(member.peer)
    await run(member, "pass")


_OURS = ("calls_waiting", "calls_refused", "code_cannot_read")


async def problems(member: Member) -> dict[str, str]:
    found = (await member.group.inspect()).problems
    return {each.code: each.severity for each in found if each.code in _OURS}
