"""Majority quorums, for elections and for the commit index."""

from collections.abc import Collection, Mapping
from enum import Enum
from typing import Final

from mosaik.primitives.membership import Configuration, Replica


class VoteResult(Enum):
    """The state of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def has_majority(voters: Collection[Replica], agreeing: Collection[Replica]) -> bool:
    """Return True if more than half of ``voters`` are in ``agreeing``. Other replicas do not count."""
    return sum(1 for voter in voters if voter in agreeing) > len(voters) // 2


def committed_index(
    voters: Collection[Replica],
    match: Mapping[Replica, int],
    previous_voters: Collection[Replica] = (),
) -> int:
    """Return the highest index that a majority of the voters has stored; 0 if there are no voters.

    A voter missing from `match` counts as 0. If `previous_voters` are given, their majority is needed too.
    """
    if not voters:
        return 0
    indices = sorted([match.get(voter, 0) for voter in voters])
    index = indices[(len(indices) - 1) // 2]
    return min(index, committed_index(previous_voters, match)) if previous_voters else index


def durable_voters(configuration: Configuration, excluded: Collection[bytes]) -> list[Replica]:
    """Return the voters that have a durable store and do not run on one of the ``excluded`` peers."""
    volatile = {member.replica for member in configuration.members if member.volatile}
    return [v for v in configuration.voters if v not in volatile and v.peer not in excluded]


def vote_result(voters: Collection[Replica], votes: Mapping[Replica, bool]) -> VoteResult:
    """Return the state of an election from the votes so far. True means granted."""
    granted = {replica for replica, vote in votes.items() if vote}
    denied = {replica for replica, vote in votes.items() if not vote}
    if has_majority(voters, granted):
        return VoteResult.WON
    undecided = sum(1 for voter in voters if voter not in granted and voter not in denied)
    in_favour = sum(1 for voter in voters if voter in granted)
    if in_favour + undecided <= len(voters) // 2:
        return VoteResult.LOST
    return VoteResult.PENDING


#: The remedy for a group in memory that has permanently lost its quorum.
START_OVER: Final = (
    "stop all nodes and then start them again, which discards the group's state and every command "
    "that it has acknowledged"
)


def is_in_memory(configuration: Configuration) -> bool:
    """Return True if there are members and all keep their log in memory, so no store can be recovered."""
    return bool(configuration.members) and all(each.volatile for each in configuration.members)


def last_resort(configuration: Configuration, recover: str = "see `mosaik recover`") -> str:
    """Return the advice for an operator whose group has permanently lost its quorum.

    That is the text ``recover``, unless all members keep their log in memory and can only start over.
    """
    return START_OVER if is_in_memory(configuration) else recover


def describe_wait(configuration: Configuration) -> str:
    """Return the message that says which members a cluster restored from a backup is still waiting for.

    Such a cluster refuses commands until they have joined. The message includes the remedy.
    """
    if configuration.durable_members >= configuration.awaited_members:
        return (
            "this restored cluster refuses commands until a second member has caught up and votes; "
            "try again, or set bootstrap_expect to 1 to accept commands on one disk"
        )
    return (
        f"this restored cluster refuses commands until it has {configuration.awaited_members} durable "
        f"members, and has {configuration.durable_members}; start the others empty, or lower bootstrap_expect"
    )
