"""A member reports a listing that ends early or moves back, deletes nothing because of it, and serves."""

from collections.abc import Awaitable, Callable

import pytest

from mosaik.errors import GroupTerminated
from mosaik.services.backup.shipping.shipper import Shipper
from mosaik.storage.backup.bucket.end_marker import END_MARKER
from tests.planting import Edit, edits
from tests.services.backup.shipping.remote import (
    INTERVAL,
    DurableMemory,
    Link,
    Remote,
    add,
    link_of,
    problems,
    ship_first_base,
    shipping,
    snapshot_all,
)
from tests.storage.backup.bucket.short import cut
from tests.support.members import AnyGroup, Members
from tests.waiting import leave_time, until

Rule = Callable[[Members, Remote, pytest.MonkeyPatch], Awaitable[None]]


def list_as(monkeypatch: pytest.MonkeyPatch, change: Callable[[list[str]], list[str]]) -> None:
    list_all = Link.names

    async def names(link: Link, prefix: str) -> list[str]:
        return change(await list_all(link, prefix))

    monkeypatch.setattr(Link, "names", names)


async def messages(group: AnyGroup) -> str:
    return " ".join(each.message for each in (await group.inspect()).problems)


async def ship_objects_that_soon_expire(members: Members, remote: Remote) -> AnyGroup:
    (group,) = await ship_first_base(members, remote, steps=shipping(DurableMemory(), retention=4))
    await snapshot_all([group], await add(group))
    await until(lambda: len(remote.coverage().bases) == 2)
    await remote.shipped(await add(group))
    return group


async def short_listing_is_reported_and_deletes_nothing(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch, *, is_marked: bool = True
) -> None:
    await ship_objects_that_soon_expire(members, remote)
    await members[0].stop()  # The next start knows of no earlier listing.
    before = remote.stored()
    if not is_marked:
        remote.objects.pop(END_MARKER, None)
    with monkeypatch.context() as patch:
        list_as(patch, lambda names: cut(names, 1))
        group = await members[0].start()
        last = await add(group)
        await leave_time(6)
        assert {*before} <= {*remote.stored()}, "objects were deleted"
        assert problems(group) == {"backup_failing"}, "not reported"
        assert "a listing that ends early" in await messages(group)
    await remote.shipped(last)
    await until(lambda: not problems(group) and before[0] not in remote.stored())


async def short_listing_of_a_backup_without_marker_is_noticed(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    await short_listing_is_reported_and_deletes_nothing(
        members, remote, monkeypatch, is_marked=False
    )


async def end_that_moves_back_is_reported_and_deletes_nothing(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = await ship_objects_that_soon_expire(members, remote)
    await leave_time(24 * INTERVAL)  # The upkeep that is due now has then ended.
    await remote.shipped(last := await add(group))
    before = remote.stored()
    with monkeypatch.context() as patch:
        list_as(patch, lambda names: [each for each in names if f"-{last:020}-" not in each])
        await leave_time(6)
        assert before[0] in remote.stored(), "objects were deleted"
        assert f"moved back from index {last} to" in await messages(group), "not reported"
    await until(lambda: not problems(group) and before[0] not in remote.stored())


async def one_listing_that_misses_the_end_is_no_problem(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    (group,) = await ship_first_base(members, remote)
    await remote.shipped(await add(group))
    misses = [1]
    list_as(monkeypatch, lambda names: [*cut(names, misses.pop() if misses else 0), END_MARKER])
    await until(lambda: not misses)
    await leave_time(INTERVAL)
    assert not problems(group), "reported"


_TRUST_UNMARKED = (
    "progress.is_verified = True; return await self._classify("
    "progress.chain, (await self._bucket.list_related(progress.chain)).objects)"
)
BUGS: list[tuple[Rule, Edit, str]] = [
    (
        short_listing_is_reported_and_deletes_nothing,
        edits(Shipper._list_completely, "end is ListingEnd.EARLY", "False"),
        "not reported",
    ),
    (
        short_listing_of_a_backup_without_marker_is_noticed,
        edits(Shipper._list_completely, "assert progress.chain is not None", _TRUST_UNMARKED),
        "deleted",
    ),
    (
        end_that_moves_back_is_reported_and_deletes_nothing,
        edits(Shipper._consider_upkeep, " or progress.moved_back", ""),
        "deleted",
    ),
    (
        end_that_moves_back_is_reported_and_deletes_nothing,
        edits(Shipper.problems, "if progress.moved_back:", "if False:"),
        "not reported",
    ),
    (
        one_listing_that_misses_the_end_is_no_problem,
        edits(Shipper._list, "if listing.last_index < known_index:", "if False:"),
        "reported",
    ),
]


@pytest.mark.slow_variants
@pytest.mark.parametrize("rule", dict.fromkeys(rule for rule, _, _ in BUGS))
async def test_rule_holds(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch, rule: Rule
) -> None:
    await rule(members, remote, monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "edit", "failure"), BUGS, ids=range(len(BUGS)))
async def test_rule_fails_with_its_bug(
    members: Members,
    remote: Remote,
    monkeypatch: pytest.MonkeyPatch,
    rule: Rule,
    edit: Edit,
    failure: str,
) -> None:
    edit.plant(monkeypatch)
    with pytest.raises(AssertionError, match=failure):
        await rule(members, remote, monkeypatch)


async def test_deleted_marker_is_stored_again(members: Members, remote: Remote) -> None:
    (group,) = await ship_first_base(members, remote)
    del remote.objects[END_MARKER]
    await until(lambda: END_MARKER in remote.objects)
    assert not problems(group)


async def test_new_group_bootstraps_with_a_warning_beside_a_short_listing(
    members: Members,
    remote: Remote,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    remote.objects[END_MARKER] = []
    list_as(monkeypatch, lambda names: cut(names, 0))
    await add(group := (await members.start()).group)
    assert "only a part of the backup" in caplog.text
    await until(lambda: problems(group) == {"backup_failing"})
    assert not link_of(group).puts


async def test_empty_node_does_not_bootstrap_beside_objects_in_a_short_listing(
    members: Members, remote: Remote, monkeypatch: pytest.MonkeyPatch
) -> None:
    (group,) = await ship_first_base(members, remote)
    await group.close()
    list_as(monkeypatch, lambda names: cut(names, 0))
    with pytest.raises(GroupTerminated, match="already holds a backup"):
        await (await members.join()).group.when().online()
