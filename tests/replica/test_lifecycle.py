"""How a group ends or recovers: after bugs, machine errors, store failures and concurrent closes."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from mosaik import ConsensusConfig
from mosaik.consensus import step
from mosaik.errors import (
    ApplyError,
    GroupTerminated,
    InternalError,
    Offline,
    OutcomeUnknown,
    StorageFull,
    StoragePoisoned,
    StorageUnavailable,
)
from mosaik.machines import ApplyContext, Counter
from mosaik.primitives.position import Cursor
from mosaik.replica.apply import applier
from mosaik.replica.bonds.bond import BondTable
from mosaik.replica.driver import Driver
from mosaik.replica.log.open import OpenedLog
from mosaik.replica.requests.outcomes import InFlight
from tests.replica.log.store_faults import Fault
from tests.support.fakes import FakeStore, fast
from tests.support.members import DISKLESS, AnyGroup, Members
from tests.support.probes import port_of, replica_of
from tests.waiting import turns, until


@pytest.fixture
def members(members: Members) -> Members:
    members.defaults.update(DISKLESS)
    return members


@pytest.mark.parametrize("where", ["in the core", "in the driver"])
async def test_internal_error_ends_group_at_once(
    members: Members, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    """A core that stopped halfway through a step must not step again or keep leading."""
    group = (await members.start()).group

    def broken(*_: Any) -> None:
        raise IndexError("planted by the test")

    ended = group.when().committed().advanced()
    if where == "in the core":
        monkeypatch.setattr(step, "_run_timers", broken)
    else:
        monkeypatch.setattr(BondTable, "send", broken)
        monkeypatch.setattr(Driver, "_perform_effects", broken)
    with pytest.raises(GroupTerminated) as error:  # Not `Offline`: the command may have been sent.
        await group.execute(Counter.Increment(1))
    assert isinstance(error.value.__cause__, InternalError)
    with pytest.raises(GroupTerminated):
        await ended
    assert not group.is_leader


async def test_group_that_ends_during_backoff_does_not_reopen_store(members: Members) -> None:
    group = (await members.start()).group
    running = replica_of(group)
    running._on_storage_error(StoragePoisoned("planted by the test"))
    await until(lambda: running.opened is None)
    running._on_fatal(InternalError("planted by the test"))
    await asyncio.wait([running.task], timeout=5)
    assert running.task.done()


def test_keyboard_interrupt_during_step_ends_group(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ctrl-C arrives between a step and its write. The loop then runs again, as in a notebook."""
    loop = asyncio.new_event_loop()
    members = Members(tmp_path)

    def interrupted(*_: Any) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    async def submit(group: AnyGroup) -> None:
        await group.execute(Counter.Increment(1))

    group = loop.run_until_complete(members.start(DISKLESS)).group
    monkeypatch.setattr(Driver, "_perform_effects", interrupted)
    pending = loop.create_task(submit(group))
    with pytest.raises(KeyboardInterrupt):
        loop.run_until_complete(pending)
    with pytest.raises(GroupTerminated) as error:
        loop.run_until_complete(submit(group))
    assert isinstance(error.value.__cause__, InternalError)
    loop.run_until_complete(members.world.close())
    assert isinstance(pending.exception(), GroupTerminated)
    loop.close()


@pytest.mark.slow_variants
@pytest.mark.parametrize("origin", ["mosaik", "machine", "machine cancelled"])
@pytest.mark.parametrize("replayed", [False, True])
async def test_error_in_later_apply_turn_ends_group(
    members: Members, monkeypatch: pytest.MonkeyPatch, origin: str, replayed: bool
) -> None:
    """Later turns, and turns after a read from the store, are guarded like the first."""
    monkeypatch.setattr(applier, "SLICE", 0.0)
    member = await members.start(consensus=fast(bootstrap_expect=1))
    group = member.group
    if replayed:
        await group.execute_many([Counter.Increment(1)] * 900)
        await group.close()
    once: list[int] = []
    landed, apply = InFlight.on_applied, Counter.apply

    def mosaik_bug(in_flight: InFlight, first: int, term: int, results: Sequence[Any]) -> None:
        if first > 500 and not once:
            once.append(first)
            raise IndexError("planted by the test")
        landed(in_flight, first, term, results)

    def machine_bug(machine: Counter, command: Any, context: ApplyContext) -> int:
        if context.cursor.index > 500:
            raise (asyncio.CancelledError if "cancelled" in origin else IndexError)(
                "planted by the test"
            )
        return apply(machine, command, context)

    if origin == "mosaik":
        monkeypatch.setattr(InFlight, "on_applied", mosaik_bug)
    else:
        monkeypatch.setattr(Counter, "apply", machine_bug)
    if replayed:
        group = member.join()
    waiting = group.when().committed().reaches(10_000)

    async def use() -> None:
        if not replayed:
            await group.execute_many([Counter.Increment(1)] * 900)
        await waiting

    with pytest.raises(GroupTerminated) as error:
        await asyncio.wait_for(use(), 5)
    assert isinstance(error.value.__cause__, InternalError if origin == "mosaik" else ApplyError)
    with pytest.raises(GroupTerminated):
        await waiting


async def test_machine_error_is_reported_before_store_has_closed(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Callers must not be told to retry while the store is still closing."""
    member = await members.start(consensus=fast(bootstrap_expect=1))
    group = member.group
    await group.execute(Counter.Increment(1))
    await group.close()

    failed, closed, close = asyncio.Event(), asyncio.Event(), OpenedLog.close

    def fails(machine: Counter, command: Any, context: ApplyContext) -> int:
        failed.set()
        raise IndexError("planted by the test")

    async def close_late(opened: OpenedLog) -> None:
        await closed.wait()
        await close(opened)

    monkeypatch.setattr(Counter, "apply", fails)
    monkeypatch.setattr(OpenedLog, "close", close_late)
    group = member.join()
    await failed.wait()

    async def submit() -> None:
        await group.execute(Counter.Increment(1))

    submission = asyncio.create_task(submit())
    await asyncio.wait([submission], timeout=5)
    closed.set()
    with pytest.raises(GroupTerminated) as error:
        await submission
    assert isinstance(error.value.__cause__, ApplyError)


async def test_leave_raises_when_log_cannot_be_deleted(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, leaving, _ = await members.form(3)

    async def full(_: OpenedLog) -> None:
        raise StorageFull("planted by the test")

    monkeypatch.setattr(OpenedLog, "delete", full)
    reset = f"`mosaik log reset .+ --group {leaving.group.id.short}`"
    with pytest.raises(StorageUnavailable, match=reset) as error:
        await leaving.group.leave()
    assert isinstance(error.value.__cause__, StorageFull)


async def test_leave_interrupted_by_store_failure_is_outcome_unknown(members: Members) -> None:
    _, other, _ = await members.form(3)
    store: FakeStore = other.storage
    store.gate.clear()
    asked = asyncio.ensure_future(other.group.leave())
    await turns()
    Fault(store, StoragePoisoned)
    store.fail = lambda batch: StoragePoisoned("planted by the test")
    replica_of(other.group).release_store(StoragePoisoned("planted"))
    store.gate.set()
    with pytest.raises(OutcomeUnknown, match="it may still happen"):
        await asked
    store.fail = lambda batch: None


async def test_machine_error_stays_cause_when_closing_store_fails(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the store's error counted as the cause, the store would be reopened."""
    closed: list[OpenedLog] = []
    close = OpenedLog.close

    async def failing(opened: OpenedLog) -> None:
        await close(opened)
        closed.append(opened)
        raise StorageFull("no space for the watermark")

    monkeypatch.setattr(OpenedLog, "close", failing)

    class Bad(Counter):
        def apply(self, command: Any, context: Any) -> Any:
            raise ValueError("bad luck")

    group = (await members.start(machine=Bad)).group
    with pytest.raises(GroupTerminated, match="bad luck"):
        await group.execute(Counter.Increment(1))
    await asyncio.wait_for(group.close(), 5)
    assert len(closed) == 1


@pytest.mark.slow
async def test_commands_fail_with_reason_while_disk_is_full(members: Members) -> None:
    member = await members.start(consensus=fast(forward_timeout=0.3))
    group, store = member.group, member.storage
    full = Fault(store, StorageFull, times=1_000_000)
    taken = group.execute(Counter.Increment(1))
    await full.hit.wait()
    await group.when().offline()
    with pytest.raises(OutcomeUnknown, match="this node's store cannot be written"):
        await taken
    with pytest.raises(Offline, match="this node's store cannot be written: planted by the test"):
        await group.execute(Counter.Increment(1), timeout=0.5)
    full.left = 0
    await group.when().online()
    assert (await group.execute(Counter.Increment(1))).result == 2  # The unknown one was applied.


@pytest.mark.slow
async def test_quorum_restored_resolves_after_store_was_reopened(members: Members) -> None:
    _, cut, _ = await members.form(3)
    for member in members:
        if member is not cut:
            members.world.hub.separate(cut.peer, member.peer)
    await cut.group.when().quorum_lost()
    replica_of(cut.group)._on_storage_error(StoragePoisoned("planted by the test"))
    members.world.hub.heal()
    await cut.group.when().online()
    await cut.group.when().quorum_restored()


@pytest.mark.slow
async def test_join_while_last_handle_closes_starts_new_run(members: Members) -> None:
    leader, *_ = await members.form(3)
    closing = asyncio.ensure_future(leader.group.close())
    await turns()
    second = leader.join()
    await closing
    await second.when().online()
    assert (await second.execute(Counter.Increment(1))).result == 1


async def test_rejoin_resets_machine_before_replay(members: Members) -> None:
    """Each run replays the whole log into a machine that still holds the previous run's state."""
    counter = Counter()
    counter.apply(Counter.Increment(100), ApplyContext(Cursor(), 0, b""))  # Before any join.
    member = await members.add(machine=counter, consensus=fast(bootstrap_expect=1))
    for expected in (5, 10, 15):
        async with member.join() as group:
            await group.when().online()
            assert (await group.execute(Counter.Increment(5))).result == expected


async def test_error_in_reset_ends_group_and_names_machine(members: Members) -> None:
    class Stubborn(Counter):
        def reset(self) -> None:
            raise LookupError("planted by the test")

    group = (await members.join(machine=Stubborn, consensus=ConsensusConfig())).group
    with pytest.raises(GroupTerminated, match=r"Stubborn raised LookupError in reset\(\)"):
        await group.when().online()


async def test_second_close_waits_for_end_after_first_was_cancelled(members: Members) -> None:
    leader, *_ = await members.form(3)
    leader.storage.gate.clear()
    pending = leader.group.feed(Counter.Increment(1))
    first = asyncio.ensure_future(leader.group.close())
    await turns()
    first.cancel()
    await asyncio.wait([first])
    second = asyncio.ensure_future(leader.group.close())
    await turns(10)
    assert not second.done(), "the store is still open"
    leader.storage.gate.set()
    await second
    assert replica_of(leader.group).task.done()
    await asyncio.gather(pending, return_exceptions=True)


@pytest.mark.slow
async def test_leave_that_timed_out_ends_group_when_removal_commits(members: Members) -> None:
    _, leaving, _ = await members.form(3)
    group = leaving.group
    members.world.hub.isolate(leaving.peer)
    with pytest.raises(OutcomeUnknown, match="leave: no reply"):
        await group.leave()
    members.world.hub.heal()

    async def repeat() -> None:
        while True:  # A held command may be applied before the removal.
            await group.execute(Counter.Increment(1), timeout=10)

    with pytest.raises(GroupTerminated, match="the node left it"):
        await asyncio.wait_for(repeat(), 10)
    await group.close()
    assert leaving.storage.deletions == 1


async def test_driver_stops_before_log_is_deleted(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A write to the deleted log could fail a transaction that another group shares."""
    running: list[bool] = []
    delete = OpenedLog.delete

    async def watched(opened: OpenedLog) -> None:
        running.append(port_of(group).core is not None)
        await delete(opened)

    monkeypatch.setattr(OpenedLog, "delete", watched)
    group = (await members.start()).group
    await group.leave(end_cluster=True)
    assert running == [False]


@pytest.mark.slow
async def test_pending_remove_and_leave_fail_when_group_closes(members: Members) -> None:
    await members.form(3)
    members.world.hub.isolate(members[0].peer)
    requests = members[0].group._requests
    removal = asyncio.ensure_future(members[0].group.remove(members[1].peer))
    await until(lambda: bool(requests._reads._batches))
    leaving = asyncio.ensure_future(members[0].group.leave())
    await until(lambda: bool(requests._changes))
    await members[0].group.close()
    for asked in (removal, leaving):
        with pytest.raises(GroupTerminated):
            await asked
    members.world.hub.heal()
