"""Two branches that run at once add the same name, and a command uses the default of the first."""

import pytest

from mosaik.errors import CodecError, CommandFailed, VersionNotInForce
from tests.groups.upgrades.additions import OLD
from tests.groups.upgrades.member_calls import lead, read, run
from tests.groups.upgrades.releases import attribute, field, release
from tests.support.members import Members

#: How to add it, how to store its default, and how to read it.
PARTS = {
    "field": (field, "self.orders['a'] = Order(1)", "self.orders['a'].it"),
    "attribute": (attribute, "self.it = type(self)().it", "self.it"),
}


async def deploy_branches(members: Members, part: str, rival: str) -> None:
    """Let the first node use the default 5, and then a node with the rival line lead."""
    add, store, _ = PARTS[part]
    await members.form(3, machine=OLD)
    first, second, third = members
    await first.restart(machine=release(add("it: int = 5")))
    for member in second, third:
        await member.restart(machine=release(add(rival)))
    await lead(first, members)
    await run(first, store)
    await lead(second, members)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "rival"),
    [("field", "it: str = 'x'"), ("field", "it: str = None"), ("attribute", "it: str = 'x'")],
)
async def test_leader_with_another_type_keeps_a_used_default(
    members: Members, part: str, rival: str
) -> None:
    add, store, path = PARTS[part]
    await deploy_branches(members, part, rival)
    _, second, third = members
    with pytest.raises(CodecError, match=r"\.it does not allow the default"):
        await read(second, path)
    for statement in store, f"try: {path}\nexcept Exception: pass":
        with pytest.raises(CommandFailed, match=r"\.it does not allow the default"):
            await run(second, statement)
    await run(third, "self.limit += 1")
    await third.restart(machine=release(add("it: int | str | None = 'x'")))
    await lead(third, members)
    assert await read(third, f"{path}, self.limit") == "(5, 11)"


@pytest.mark.slow_variants
@pytest.mark.parametrize("part", PARTS)
async def test_type_that_lacks_a_used_default_does_not_come_into_force(
    members: Members, part: str
) -> None:
    await deploy_branches(members, part, "it: str = 'x'")
    first, second, _ = members
    await first.group.leave()
    with pytest.raises(VersionNotInForce, match=r"\.it does not allow the default"):
        await second.group.upgrade()
    await run(second, "self.limit += 1")


@pytest.mark.slow
@pytest.mark.parametrize("part", PARTS)
async def test_leader_with_another_default_reads_the_used_one(members: Members, part: str) -> None:
    await deploy_branches(members, part, "it: int = 6")
    assert await read(members[1], PARTS[part][2]) == "5"
