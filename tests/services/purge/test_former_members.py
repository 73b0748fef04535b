"""Which removed members the log remembers, and how they get off the list."""

from pathlib import Path

import pytest

from mosaik.errors import UnknownMember
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.membership import Configuration, Member, Replica, Role
from mosaik.replica.apply.applier import Applier
from mosaik.replica.sessions import purge_state
from mosaik.replica.sessions.purge_state import (
    MAX_FORMER,
    Begin,
    Finish,
    Forget,
    PurgeState,
    TurnOutcome,
)
from mosaik.services.purge.member import purger_of
from mosaik.services.purge.progress import report_purge
from tests.planting import skips
from tests.replica.snapshots.durable_counter import Durable
from tests.replica.snapshots.sole_voter import ONE as INCREMENT
from tests.services.purge.backends import ONE_VOTER, on, start_with_learner, store_and_delete
from tests.services.purge.people import MARK, holders
from tests.support.members import Members, Settings
from tests.support.probes import replica_of


def member(number: int, store: int = 0, *, volatile: bool = False) -> Member:
    replica = Replica(number.to_bytes(32), store.to_bytes(16), 0)
    return Member(replica, Role.LEARNER, observer=True, volatile=volatile)


def change(state: PurgeState, old: list[Member], new: list[Member]) -> PurgeState:
    configs = (1, Configuration(tuple(old))), (2, Configuration(tuple(new)))
    return state.after_configuration(SnapshotMetadata(configs=configs))


ONE, TWO = member(1), member(2)
REMOVED = change(PurgeState(), [ONE, TWO], [ONE])


def test_removal_lists_a_durable_member_for_every_later_purge() -> None:
    assert REMOVED.after(Begin(), 3).after(Begin(), 4).former == (TWO.replica,)


def test_removal_does_not_list_a_member_in_memory() -> None:
    assert not change(PurgeState(), [ONE, member(2, volatile=True)], [ONE]).former


def test_forced_cluster_lists_the_old_members_of_other_nodes() -> None:
    assert change(PurgeState(), [ONE, TWO], [member(1, store=7)]).former == (TWO.replica,)


@pytest.mark.parametrize("store", [0, 7], ids=["same store", "new store"])
def test_node_that_returns_is_listed_again_only_by_its_next_removal(store: int) -> None:
    returned = member(2, store)
    state = change(REMOVED, [ONE], [ONE, returned])
    assert not state.former
    assert change(state, [ONE, returned], [ONE]).former == (returned.replica,)


def test_node_that_returns_in_memory_stays_listed_until_it_has_no_leftovers() -> None:
    returned = member(2, store=7, volatile=True)
    state = change(REMOVED, [ONE], [ONE, returned]).after(Begin(), 3)
    assert state.after(Finish(3, TurnOutcome(returned.replica, leftovers=("old",))), 4).former
    assert not state.after(Finish(3, TurnOutcome(returned.replica)), 4).former


def test_member_that_is_removed_after_its_turn_is_done_only_for_that_purge() -> None:
    state = PurgeState().after(Begin(), 3).after(Finish(3, TurnOutcome(TWO.replica)), 4)
    state = change(state, [ONE, TWO], [ONE])
    assert state.outcome_of(TWO.replica)
    assert not state.after(Begin(), 9).outcome_of(TWO.replica)


def test_overflow_is_counted_and_a_repeated_write_off_spares_later_ones() -> None:
    state = PurgeState()
    for number in range(2, MAX_FORMER + 4):
        state = change(state, [ONE, member(number)], [ONE])
    assert (len(state.former), state.unlisted) == (MAX_FORMER, 2)
    state = change(state.after(Forget(unlisted=2), 5), [ONE, member(999)], [ONE])
    assert state.after(Forget(unlisted=2), 6).unlisted == 1


@pytest.mark.slow
async def test_unlisted_member_fails_the_purge_until_it_is_written_off(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(purge_state, "MAX_FORMER", 1)
    voter, learner = await start_with_learner(members)
    last = await members.start(on("rocksdb", consensus=ONE_VOTER))
    for each in (learner, last):
        await each.stop()
        await voter.group.remove(each.peer)
    async with voter.operator(timeout=60) as operator:
        with pytest.raises(UnknownMember, match=f"the former members are {last.peer.short}"):
            await operator.forget(voter.peer)
        assert await operator.forget(last.peer.short) == last.peer
        report = await operator.purge()
        assert (report.is_complete, report.outstanding, report.unlisted) == (False, (), 1)
        assert "`mosaik member forget unlisted --group " in report.obstacles[0]
        await operator.forget("unlisted")
        assert (await operator.purge_status()).is_complete


@pytest.mark.slow
async def test_report_lists_a_member_whose_removal_is_not_applied_yet(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    voter, learner = await start_with_learner(members)
    group, peer = voter.group, learner.peer
    await learner.stop()
    await group.purge()
    skips(Applier.advance).plant(monkeypatch)
    await group.remove(peer)
    assert not purger_of(replica_of(group)).state.former
    assert (await report_purge(replica_of(group))).outstanding == (peer.hex(),)


@pytest.mark.slow
async def test_machine_that_resumes_without_a_replay_knows_the_former_members(
    members: Members,
) -> None:
    settings = Settings(machine=Durable, consensus=ONE_VOTER)
    voter, learner = [await members.start(on(each, **settings)) for each in ("lmdb", "sqlite")]
    await learner.stop()
    await voter.group.remove(learner.peer)
    await voter.group.execute(INCREMENT)
    await voter.stop()
    group = await voter.start(machine=voter.machine.restarted())
    assert not voter.machine.calls
    assert [each.peer for each in purger_of(replica_of(group)).state.former] == [learner.peer]


async def test_member_that_leaves_erases_its_files_and_is_not_listed(members: Members) -> None:
    voter, learner = await start_with_learner(members)
    assert holders(learner.directory)
    await learner.group.leave()
    assert (await voter.group.purge()).is_complete
    assert not holders(learner.directory.parent), "the member has left the mark behind"


@pytest.mark.slow
async def test_member_that_leaves_with_a_leftover_stays_listed(members: Members) -> None:
    voter, learner = await start_with_learner(members)
    (learner.directory / "export.jsonl").write_text(MARK)
    await learner.group.leave()
    report = await voter.group.purge()
    assert report.outstanding == (learner.peer.hex(),)


@pytest.mark.slow
async def test_member_in_memory_keeps_no_snapshot_on_disk(members: Members, tmp_path: Path) -> None:
    """No purge would wait for it after its removal."""
    await members.start(on("memory", snapshots={"keep": 2, "url": (tmp_path / "volume").as_uri()}))
    await store_and_delete(members)
    assert not holders(tmp_path)
