"""The `Group` API, with several nodes in one process on in-memory links and stores."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from mosaik.errors import (
    ApplyError,
    ConfigError,
    GroupTerminated,
    Offline,
    OutcomeUnknown,
    QueryOffline,
    StorageMismatch,
)
from mosaik.groups import ConsensusConfig, Consistency, GroupKey, Observer
from mosaik.groups.when import When
from mosaik.machines import ApplyContext, Counter, NoOp
from mosaik.primitives.position import IndexRange
from tests.groups.counters import CounterGroup, all_online, voters
from tests.support.fakes import FAST, KEY, FakeStore, fast
from tests.support.members import DISKLESS, Members
from tests.support.probes import replica_of
from tests.waiting import turns, until


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(DISKLESS)
    return members


async def test_single_node_serves_commands_and_queries(members: Members) -> None:
    group = (await members.start()).group
    applied = await group.execute(Counter.Increment(5))
    assert applied.result == 5
    assert await group.query(Counter.Value(), Consistency.STRONG) == 5


async def test_three_nodes_converge_on_same_state(members: Members) -> None:
    groups = [(await members.join()).group for _ in range(3)]
    await all_online(members)
    for group in groups:
        await group.execute(Counter.Increment(1))
    for group in groups:
        assert await group.query(Counter.Value()) == 3


async def test_command_on_any_node_is_visible_to_strong_query_on_all(members: Members) -> None:
    await members.form(3)
    groups = members.groups
    indices: list[int] = []
    for group in groups:
        indices.append(await group.execute(Counter.Increment(1)))
        # Once `execute` returns, this node's own state includes the command.
        assert await group.query(Counter.Value(), Consistency.WEAK) == len(indices)
        for other in groups:
            assert await other.query(Counter.Value(), Consistency.STRONG) == len(indices)
    assert indices == sorted(set(indices))
    assert groups[0].id == groups[1].id


@pytest.mark.slow
async def test_commands_on_one_handle_are_applied_in_call_order(members: Members) -> None:
    # Submitting this many in one turn could cause an election on a slow machine.
    await members.form(3, consensus=fast(election_timeout=1.0))
    for group in members.groups:
        answers = [group.execute(Counter.Reset(n)) for n in range(2000)]
        done = await asyncio.gather(*answers)
        assert [applied.result for applied in done] == list(range(2000))
        assert list(done) == sorted(done)


@pytest.mark.slow
async def test_batch_occupies_consecutive_indices(members: Members) -> None:
    await members.form(3)
    groups = members.groups
    for group in groups:
        one, two = await asyncio.gather(
            group.execute_many([Counter.Increment(1)] * 100),
            group.feed_many([Counter.Increment(1)] * 50),
        )
        assert len(one) == len(one.results) == 100
        assert one.results == list(range(one.results[0], one.results[0] + 100))
        assert two == IndexRange(one.end + 1, one.end + 50)
        await group.when().committed().reaches(two)


async def test_group_keeps_state_after_leader_crash(members: Members) -> None:
    await members.form(3)
    await members[0].group.execute(Counter.Increment(7))
    leader, *rest = await members.leader_first()
    changed = rest[0].group.when().leader_changed()
    leader.node.crash()
    assert await asyncio.wait_for(changed, 5) != leader.peer
    await all_online(rest)
    assert await rest[1].group.query(Counter.Value()) == 7
    assert (await rest[0].group.execute(Counter.Increment(1))).result == 8


@pytest.mark.slow
async def test_isolated_leader_serves_no_command_and_no_strong_query(members: Members) -> None:
    leader, *rest = await members.form(3)
    old = leader.group
    changed = rest[0].group.when().leader_changed()
    members.world.hub.isolate(leader.peer)
    pending = old.execute(Counter.Increment(100))
    await changed
    await all_online(rest)
    await rest[0].group.execute(Counter.Increment(1))
    with pytest.raises(QueryOffline):
        await old.query(Counter.Value(), Consistency.STRONG)
    assert await old.query(Counter.Value(), Consistency.WEAK) == 0
    with pytest.raises(OutcomeUnknown) as unknown:
        await pending
    assert unknown.value.commands == [Counter.Increment(100)]
    with pytest.raises(Offline):
        await old.execute(Counter.Increment(1000), timeout=0.5)
    members.world.hub.heal()
    await old.when().committed().reaches(rest[0].group.committed)
    assert await old.query(Counter.Value(), Consistency.STRONG) == 1


@pytest.mark.slow
async def test_truncated_command_is_retried(members: Members) -> None:
    leader, *rest = await members.form(3)
    old = leader.group
    changed = rest[0].group.when().leader_changed()
    members.world.hub.isolate(leader.peer)
    pending = old.execute(Counter.Increment(100))
    await changed
    await all_online(rest)
    members.world.hub.heal()
    assert (await pending).result == await old.query(Counter.Value(), Consistency.STRONG) == 100


@pytest.mark.slow
async def test_close_transfers_leadership_and_keeps_membership(members: Members) -> None:
    await members.form(3)
    await members[0].group.execute(Counter.Increment(3))
    leader, *rest = await members.leader_first()
    store = replica_of(leader.group).storage.storage
    changed = rest[0].group.when().leader_changed()
    await leader.group.close()
    await asyncio.wait_for(changed, 2)
    with pytest.raises(GroupTerminated):
        leader.group.execute(Counter.Increment(1))
    await rest[0].group.execute(Counter.Increment(1))
    assert len(voters(rest[0].group)) == 3  # The closed node keeps its vote.
    assert isinstance(store, FakeStore)
    second = await leader.start(storage=store)
    assert await second.query(Counter.Value()) == 4


async def test_leave_removes_voter_and_deletes_log(members: Members) -> None:
    await members.form(3)
    groups = members.groups
    await groups[0].execute(Counter.Increment(3))
    store = replica_of(groups[0]).storage.storage
    assert isinstance(store, FakeStore)
    await groups[0].leave()
    assert store.deletions == 1
    await all_online(members[1:])
    await groups[1].execute(Counter.Increment(1))
    assert len(voters(groups[1])) == 2
    await groups[1].leave()
    await all_online(members[2:])
    with pytest.raises(ConfigError):
        await groups[2].leave()
    assert (await groups[2].execute(Counter.Increment(1))).result == 5
    await groups[2].leave(end_cluster=True)


@pytest.mark.slow
async def test_transfer_leadership_makes_target_leader(members: Members) -> None:
    await members.form(3)
    for target in members:
        if not target.group.is_leader:
            leader = next(group for group in members.groups if group.is_leader)
            await leader.transfer_leadership(target.peer)
            await asyncio.wait_for(target.group.when().is_leader(), 2)


@pytest.mark.slow
async def test_second_join_returns_handle_to_same_group(members: Members) -> None:
    member = await members.add()
    one, two = member.join(), member.join()
    await one.when().online()
    await one.execute(Counter.Increment(1))
    assert await two.query(Counter.Value(), Consistency.WEAK) == 1
    await one.close()
    with pytest.raises(GroupTerminated, match="is closed; use a handle that is still open"):
        one.query(Counter.Value())
    for ask in (one.leave(end_cluster=True), one.transfer_leadership(), one.remove(member.peer)):
        with pytest.raises(GroupTerminated, match="this handle of the group"):
            await ask
    assert (await two.execute(Counter.Increment(1))).result == 2
    await two.close()
    three = member.join()
    await three.when().online()
    assert await three.query(Counter.Value()) == 2
    await three.close()


@pytest.mark.parametrize("raised", [LookupError, asyncio.CancelledError])
@pytest.mark.parametrize("consistency", Consistency)
async def test_error_in_query_is_raised_to_caller(
    members: Members, consistency: Consistency, raised: type[BaseException]
) -> None:
    """A `CancelledError` is wrapped, so that it does not cancel the caller."""

    class Picky(Counter):
        def query(self, query: Any) -> int:
            raise raised("not in this catalogue")

    group = (await members.start(machine=Picky)).group
    asked = group.query(Counter.Value(), consistency)
    with pytest.raises((LookupError, RuntimeError)) as error:
        await asked
    assert "catalogue" in str(error.value.__cause__ or error.value)


async def test_join_during_close_reopens_store_afterwards(members: Members) -> None:
    member = await members.add()
    one = member.join()
    await one.when().online()
    closing = asyncio.ensure_future(one.close())
    await turns()
    two = member.join()
    await two.when().online()
    await closing
    assert member.storage.openings == 2
    await two.close()


async def test_second_join_with_other_storage_or_machine_conflicts(members: Members) -> None:
    class Other(Counter):
        """Another machine class with the same signature."""

    member = await members.add()
    async with member.join():
        with pytest.raises(ConfigError, match="storage"):
            member.join(storage=FakeStore)
        with pytest.raises(ConfigError, match="Other"):
            member.join(machine=Other, storage=FakeStore)


async def test_machine_instance_cannot_serve_two_replicas_at_once(members: Members) -> None:
    """Both would apply their logs to it. It can be reused after the first replica has ended."""
    machine = Counter()
    one, other = [await members.add(key=GroupKey.generate(), machine=machine) for _ in range(2)]
    async with one.join():
        with pytest.raises(ConfigError, match="the state of a replica"):
            other.join()
    async with other.join() as group:
        await group.when().online()


@pytest.mark.parametrize("difference", ["key", "machine"])
async def test_nodes_with_other_key_or_machine_do_not_bond(
    members: Members, difference: str
) -> None:
    mine = (await members.join()).group
    key = GroupKey.generate() if difference == "key" else KEY
    machine: Any = NoOp() if difference == "machine" else Counter()
    other = (await members.join(key=key, machine=machine, consensus=fast(forward_timeout=9))).group
    assert mine.id != other.id
    await asyncio.gather(mine.when().online(), other.when().online())
    assert mine.bonds().is_empty
    assert other.bonds().is_empty


async def test_transfer_prefers_node_that_is_not_deprioritized(members: Members) -> None:
    for _ in range(2):
        await members.add(consensus=FAST.deprioritize_leadership_by(10))
    await members.form(3)
    groups = members.groups
    assert len({group.id for group in groups}) == 1
    for _ in range(2):
        leader = next(group for group in groups if group.is_leader)
        if leader is groups[2]:
            break
        await leader.transfer_leadership()  # To the most willing voter.
        await asyncio.wait_for(groups[2].when().is_leader(), 2)
    assert groups[2].is_leader


async def test_observer_forwards_commands_and_never_votes(members: Members) -> None:
    observer = (await members.join(consensus=FAST.with_leadership(Observer()))).group
    voter = await members.join()
    await all_online(members)
    assert (await observer.execute(Counter.Increment(2))).result == 2
    assert await observer.query(Counter.Value()) == 2
    assert voters(observer) == [voter.peer]


async def test_error_in_apply_ends_group_with_apply_error(members: Members) -> None:
    class Fragile(Counter):
        def apply(self, command: Any, context: ApplyContext) -> int:
            if command == Counter.Increment(13):
                raise ZeroDivisionError("thirteen")
            return super().apply(command, context)

    group = (await members.start(machine=Fragile)).group
    await group.execute(Counter.Increment(1))
    waiting = group.when().offline()
    with pytest.raises(GroupTerminated) as ended:
        await group.execute(Counter.Increment(13))
    cause = ended.value.__cause__
    assert isinstance(cause, ApplyError)
    assert isinstance(cause.__cause__, ZeroDivisionError)
    assert cause.index == group.committed + 1
    await asyncio.gather(waiting, return_exceptions=True)
    with pytest.raises(GroupTerminated):
        await group.when().committed().advanced()
    await group.close()


async def test_durable_store_requires_durable_identity(members: Members) -> None:
    node = await members.world.node(durable=False)
    member = await members.add(host=node, consensus=ConsensusConfig())
    with pytest.raises(ConfigError, match="data_dir"):
        member.join(storage="sqlite")
    node.storage_url = "lmdb"
    with pytest.raises(ConfigError, match="data_dir"):
        member.join(storage=None)
    group = member.join(storage=FakeStore)
    with pytest.raises(GroupTerminated) as ended:
        await group.when().online()
    assert isinstance(ended.value.__cause__, ConfigError)
    await group.close()


async def test_open_failure_is_cause_of_every_later_error(members: Members) -> None:
    store = FakeStore()
    store.refuse_open = StorageMismatch("max_voters was 5 and is 3", part="max_voters")
    group = (await members.join(storage=store)).group
    with pytest.raises(GroupTerminated, match="max_voters") as ended:
        await group.when().online()
    assert ended.value.__cause__ is store.refuse_open
    for call in (lambda: group.execute(Counter.Increment(1)), lambda: group.query(Counter.Value())):
        with pytest.raises(GroupTerminated) as second:
            await call()
        assert second.value.__cause__ is store.refuse_open
    await group.close()


async def test_garbage_collected_handle_warns_and_closes_group(members: Members) -> None:
    member = await members.start()
    task = replica_of(member.group).task
    with pytest.warns(ResourceWarning, match="never closed"):
        del member.group
    await asyncio.wait_for(task, 2)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("call", ["execute", "feed", "query"])
async def test_pending_call_keeps_group_of_dropped_handle_until_it_ends(
    members: Members, call: str
) -> None:
    calls: dict[str, Callable[[CounterGroup], Awaitable[object]]] = {
        "execute": lambda it: it.execute(Counter.Increment(1)),
        "feed": lambda it: it.feed(Counter.Increment(1)),
        "query": lambda it: it.query(Counter.Value()),
    }
    member = await members.join(consensus=fast(forward_timeout=30, query_timeout=30))
    running = replica_of(member.group)
    pending = calls[call](member.group)
    del member.group
    await pending
    await until(running.task.done)
    assert "garbage collected" in str(running.terminated())


@pytest.mark.slow_variants
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("wait", ["quorum_lost", "applied", "log"])
async def test_dropped_handle_with_pending_wait_departs_ends_and_leaves_the_active_groups(
    members: Members, wait: str
) -> None:
    waits: dict[str, Callable[[When], Awaitable[object]]] = {
        "quorum_lost": lambda when: when.quorum_lost(),
        "applied": lambda when: when.committed().reaches(1_000_000),
        "log": lambda when: when.log().reverted(),
    }
    peer = (await members.join()).group
    member = await members.join()
    await asyncio.gather(member.group.when().voter(), peer.when().voter())
    (bond,) = peer.bonds()
    task, when = replica_of(member.group).task, member.group.when()
    pending = waits[wait](when)
    del member.group

    async with asyncio.timeout(20):
        assert (await bond.terminated()).departed
        with pytest.raises(GroupTerminated, match="last handle was garbage collected"):
            await pending
        await task
    assert peer.id not in member.node.groups._active


async def test_terminated_error_says_what_was_closed(members: Members) -> None:
    member = await members.add()
    async with member.join() as first:
        pass
    second = member.join(storage=FakeStore)
    await member.node.groups.close()
    for group, reason in [(first, "last handle was closed"), (second, "network was closed")]:
        with pytest.raises(GroupTerminated, match=reason):
            await group.query(Counter.Value())


@pytest.mark.slow
async def test_query_accepts_consistency_as_text_and_refuses_typo(members: Members) -> None:
    await members.form(3)
    group = members[0].group
    with pytest.raises(ConfigError, match="unknown consistency 'storng'"):
        # Type checkers reject text here, but untyped callers may pass it.
        group.query(Counter.Value(), "storng")  # type: ignore[call-overload]  # pyright: ignore[reportArgumentType]
    for other in members[1:]:
        await other.node.groups.close()
    with pytest.raises(QueryOffline):  # A weak query would succeed.
        # As above.
        await group.query(Counter.Value(), "strong")  # type: ignore[call-overload]  # pyright: ignore[reportArgumentType]


@pytest.mark.slow
async def test_missing_initial_voters_are_logged(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    await members.join(consensus=fast(bootstrap_expect=3))
    await until(lambda: "not bootstrapped yet" in caplog.text)
    assert "1 of 3 nodes are ready to vote, as bootstrap_expect asks" in caplog.text


async def test_log_says_only_of_the_closing_member_that_it_shut_down(
    members: Members, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "mosaik")
    closing, staying = [(await members.join()).group for _ in range(2)]
    await all_online(members)
    await closing.close()
    await until(lambda: not staying.bonds())
    assert caplog.text.count(" shut down: ") == 1
