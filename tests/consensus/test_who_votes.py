"""Who votes in the end, whatever happens to a small group of disks and stores in memory: every case is tried.

What a leader decides about its members depends on a few things that it knows of each. So a group is a handful
of small facts here, and a step is one committed change, or one thing that happens between two of them. The
decisions are those that ship; messages, time and the log are what the other tests are for.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from enum import IntEnum, auto
from types import SimpleNamespace
from typing import NamedTuple, cast

import pytest

from mosaik.consensus import balance, changes, leaving
from mosaik.consensus.core import Core
from mosaik.consensus.neighbour import Neighbour
from mosaik.consensus.parameters import Parameters
from mosaik.consensus.progress import Progress, Removal
from mosaik.primitives.membership import Configuration, GroupSettings, Member, Replica, Role
from tests.consensus.rules.registry import Bug, bug

NOW = 1000.0
ON_DISK, IN_MEMORY = (Parameters(group=bytes(32), volatile=volatile) for volatile in (False, True))


class Fate(IntEnum):
    HERE = auto()
    LEAVES = auto()
    CRASHED = auto()  #: a moment ago: it was heard within an election timeout
    DEAD = auto()  #: for so long that its place may be given away
    DISMISSED = auto()  #: dead, and somebody asked for its removal
    REBORN = auto()  #: its peer is here as somebody new


LIVING = (Fate.HERE, Fate.LEAVES)


class One(NamedTuple):
    """What a leader knows of a member, or of itself."""

    volatile: bool
    votes: bool
    fate: Fate = Fate.HERE

    def __str__(self) -> str:
        where = "memory" if self.volatile else "disk"
        return f"{where}{'' if self.votes else ' (learner)'} {self.fate.name.lower()}"


#: The leader, and the others in a fixed order.
Group = tuple[One, ...]


def group(leader: One, others: Iterator[One] | tuple[One, ...]) -> Group:
    return (leader, *sorted(others))


def has_quorum(members: Group) -> bool:
    voters = [one for one in members if one.votes]
    return 2 * sum(one.fate in LIVING for one in voters) > len(voters)


def stays_a_disk(members: Group) -> bool:
    return any(one.fate is Fate.HERE and not one.volatile for one in members)


def disks_decide(members: Group) -> bool:
    voters = [one for one in members if one.votes]
    return 2 * sum(not one.volatile for one in voters) > len(voters)


class Leader:
    """As much of a core as the decisions look at."""

    def __init__(self, members: Group) -> None:
        self.replicas = [Replica(bytes([n]) * 32, bytes(16), 0) for n in range(len(members))]
        me = self.replicas[0]
        listed = [
            Member(replica, Role(one.votes), volatile=one.volatile, joined=n)
            for n, (replica, one) in enumerate(zip(self.replicas, members, strict=True))
        ]
        others = dict(zip(self.replicas[1:], members[1:], strict=True))
        silence = {Fate.DEAD: NOW, Fate.DISMISSED: NOW, Fate.REBORN: NOW}
        new = bytes([1]) * 16
        self.state = SimpleNamespace(
            me=me,
            now=NOW,
            parameters=IN_MEMORY if members[0].volatile else ON_DISK,
            settings=GroupSettings(ON_DISK.max_voters, ON_DISK.forget_lost_history),
            configuration=Configuration(tuple(listed)),
            is_leader=True,
            is_voter=members[0].votes,
            pristine=False,
            transfer_target=None,
            led_since=0.0,
            failed_heirs={},
            joiners={},
            remote_removals={},
            leave_tokens={1: False} if members[0].fate is Fate.LEAVES else {},
            leave_since=0.0,
            log=SimpleNamespace(last_index=10, stable=10),
            log_end_before=10,
            config_index=10,
            removing={
                replica: Removal(0.0, [], 1)
                for replica, one in others.items()
                if one.fate in (Fate.LEAVES, Fate.DISMISSED)
            },
            progress={
                replica: Progress(
                    11, NOW - silence.get(one.fate, 0.0), match=10, caught_up=20, confirmed=1
                )
                for replica, one in others.items()
            },
            neighbours={
                replica.peer: Neighbour(
                    replica=Replica(replica.peer, new, 0) if reborn else replica
                )
                for replica, one in others.items()
                if (reborn := one.fate is Fate.REBORN) or one.fate in LIVING
            },
            answer=print,
        )
        self.before = Configuration(tuple(listed))

    @property
    def core(self) -> Core:
        return cast("Core", self.state)

    @property
    def changed(self) -> bool:
        return self.core.configuration != self.before


@pytest.fixture(autouse=True)
def _one_change_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """A change is in force, and the next one has to wait; no entry is written."""

    def may_change(core: Core) -> bool:
        return not (core.transfer_target or hasattr(core, "proposed"))

    def propose(core: Core, configuration: Configuration) -> None:
        state = cast("SimpleNamespace", core)
        state.configuration, state.proposed = configuration, True

    def begin(core: Core, target: Replica) -> None:
        core.transfer_target = target

    monkeypatch.setattr(changes, "may_change", may_change)
    monkeypatch.setattr(changes, "propose", propose)
    monkeypatch.setattr(leaving, "_begin", begin)


def decide(members: Group) -> Group | None:
    """The group after what its leader does next; None when all is as it should be."""
    leader = Leader(members)
    core = leader.core
    changes.heartbeat(core)
    leaving.tick(core)
    if core.transfer_target is not None:
        heir = leader.replicas.index(core.transfer_target)
        return group(members[heir], (*members[:heir], *members[heir + 1 :]))
    if not leader.changed:
        return None
    after: list[One] = []
    for replica, one in zip(leader.replicas, members, strict=True):
        member = core.configuration.find(replica)
        if member is not None:
            after.append(one._replace(votes=member.role is Role.VOTER))
        elif one.fate is Fate.REBORN:
            after.append(One(one.volatile, votes=False))  # it joins again, as who it is now
    assert has_quorum(tuple(after)), f"{show(members)}: nobody could commit what its leader does"
    return group(after[0], tuple(after[1:]))


def show(members: Group) -> str:
    return "; ".join(map(str, members))


def is_away(members: Group) -> bool:
    return any(one.fate not in LIVING for one in members)


def strikes(members: Group) -> Iterator[tuple[Group, int]]:
    """What may happen next, and whether it is one more blow. One is away at a time, and a disk stays."""
    disks = sum(not one.volatile and one.fate is not Fate.LEAVES for one in members)
    for n, one in enumerate(members):

        def now(fate: Fate, at: int = n) -> Group:
            others = [*members]
            others[at] = others[at]._replace(fate=fate)
            return tuple(others)

        if one.fate is Fate.HERE and (one.volatile or disks > 1):
            yield now(Fate.LEAVES), 1
        if one.fate in LIVING and not is_away(members):
            crashed = now(Fate.CRASHED)
            if n:
                yield crashed, 1
            else:  # whoever can be elected then
                for heir in range(1, len(members)):
                    if members[heir].votes:
                        yield (crashed[heir], *crashed[:heir], *crashed[heir + 1 :]), 1
        if one.fate is Fate.CRASHED:
            yield now(Fate.REBORN if one.volatile and one.votes else Fate.HERE), 0
            if not one.volatile:
                yield now(Fate.DEAD), 1
        if one.fate is Fate.DEAD:
            yield now(Fate.HERE), 0
            yield now(Fate.DISMISSED), 1


def returns(members: Group) -> bool:
    """Whether a majority is here again as soon as every disk is, or this leader has led a pair (`lost`)."""
    voters = [one for one in members if one.votes]
    back = sum(one.fate in LIVING or not one.volatile for one in voters)
    return 2 * back > len(voters) or (len(voters) == 2 and members[0].fate in LIVING)


def healthy(size: int) -> Iterator[Group]:
    """All groups in which everybody is well, the disks decide, and nothing is to be done."""
    kinds = [One(volatile, votes) for volatile in (False, True) for votes in (False, True)]
    for members in itertools.product(kinds, repeat=size):
        in_order = list(members[1:]) == sorted(members[1:])
        if in_order and members[0].votes and disks_decide(members) and decide(members) is None:
            yield members


def play(size: int, blows: int) -> int:
    """Lets everything happen in any order to all groups of a size; counts the situations."""
    todo = [(members, blows) for members in healthy(size)]
    seen = set(todo)
    while todo:
        members, left = todo.pop()
        wanted = decide(members)
        if wanted is None:
            steady = not any(one.fate is Fate.CRASHED for one in members)
            assert disks_decide(members) or not (steady and stays_a_disk(members)), show(members)
            left_over = any(one.fate is Fate.LEAVES for one in members) and not is_away(members)
            assert not left_over, f"somebody cannot leave: {show(members)}"
        elif disks_decide(members) and stays_a_disk(wanted) and not is_away(members):
            # If somebody in memory dies before he has heard of the change, the others can make it.
            assert disks_decide(wanted), f"{show(members)} became {show(wanted)}"
        onward = [(wanted, 0)] if wanted is not None else []
        for after, cost in [*onward, *strikes(members)]:
            if not has_quorum(after):
                assert returns(after), f"nobody can go on: {show(members)} became {show(after)}"
                continue
            at = (group(after[0], after[1:]), left - cost)
            if at[1] >= 0 and at not in seen:
                seen.add(at)
                todo.append(at)
    return len(seen)


def settle(size: int) -> None:
    """Lets the leaders of all groups of a size do what they want: also where memory decided from the
    beginning, or many are dead at once."""
    kinds = [One(*each) for each in itertools.product((False, True), (False, True), Fate)]
    at_rest: set[Group] = set()
    for leader in [one for one in kinds if one.fate in LIVING]:
        for others in itertools.combinations_with_replacement(kinds, size - 1):
            members: Group | None = group(leader, others)
            path: list[Group] = []
            while members is not None and members not in at_rest and has_quorum(members):
                assert members not in path, f"without end: {' -> '.join(map(show, path))}"
                path.append(members)
                members = decide(members)
            at_rest.update(path)


@pytest.mark.parametrize(("size", "blows"), [(2, 4), (3, 4), (4, 3), (5, 3), (6, 2)])
def test_disks_decide_in_the_end_whatever_happens(size: int, blows: int) -> None:
    assert play(size, blows) > 10


@pytest.mark.parametrize("size", [2, 3, 4])
def test_no_two_wishes_take_turns_for_ever(size: int) -> None:
    settle(size)


def leave_three_in_memory(size: int) -> None:
    """All disks leave a healthy group in one moment. Three stores in memory stay, and one of them may die."""
    for members in healthy(size):
        if sum(one.volatile for one in members) < 3:
            continue
        leave = [one if one.volatile else one._replace(fate=Fate.LEAVES) for one in members]
        after: Group | None = tuple(leave)
        while after is not None:
            for n, one in enumerate(after):
                crashed = (*after[:n], one._replace(fate=Fate.CRASHED), *after[n + 1 :])
                assert has_quorum(crashed) or returns(crashed), f"{show(after)} need everybody"
            after = decide(after)


@pytest.mark.parametrize("size", [4, 5, 6])
def test_the_last_disk_leaves_nobody_who_cannot_be_missed(size: int) -> None:
    leave_three_in_memory(size)


def everything() -> None:
    leave_three_in_memory(4)
    leave_three_in_memory(5)
    for size in (2, 3, 4, 5):
        _ = play(size, 3)
    for size in (2, 3):
        settle(size)


@pytest.mark.parametrize(
    "planted",
    [
        bug(
            "the disks are forgotten where a store in memory is to vote",
            (balance.bears_memory, "return", "return True or"),
        ),
        bug("a spare vote is kept", (balance.spare_vote, "return min(", "return None and min(")),
        bug(
            "it is taken when the disk has gone",
            (changes._let_go, "if spare is not None and spare.replica != core.me:", "if False:"),
        ),
        bug(
            "a leader in memory lets a disk go first",
            (changes._let_go, "spare.replica == core.me and _has_heir(core)", "False"),
        ),
        bug(
            "who keeps up does not vote before a disk goes",
            (changes._let_go, "next_voter(core, without=replica, proof=proof)", "None"),
        ),
        bug(
            "and does not hand over",
            (changes.leads_in_vain, "return any(", "return False and any("),
        ),
    ],
    ids=lambda planted: planted.name,
)
def test_each_part_of_the_rules_is_needed(planted: Bug, monkeypatch: pytest.MonkeyPatch) -> None:
    planted.plant(monkeypatch)
    with pytest.raises(AssertionError):
        everything()


def test_where_all_disks_leave_stores_in_memory_keep_their_votes() -> None:
    disk, memory = One(volatile=False, votes=True, fate=Fate.LEAVES), One(volatile=True, votes=True)
    members: Group | None = (memory, disk, disk, memory)
    while members is not None:
        assert members.count(memory) == 2
        members = decide(members)


def test_the_dead_lose_a_spare_vote_first() -> None:
    disk, living = One(volatile=False, votes=True), One(volatile=True, votes=True)
    after = decide((disk, disk, living, living._replace(fate=Fate.DEAD)))
    assert after is not None
    assert living in after
