"""Quorum arithmetic, compared with a brute-force implementation."""

import random
from itertools import product

import pytest

from mosaik.consensus.state.quorum import VoteResult, committed_index, has_majority, vote_result
from mosaik.primitives.membership import Replica


def replicas(count: int) -> list[Replica]:
    return [Replica(bytes([n]) * 32, bytes([n]) * 16, 0) for n in range(count)]


def brute_force_committed_index(voters: list[Replica], match: dict[Replica, int]) -> int:
    """Try every index from the highest down, and count the voters that have it."""
    if not voters:
        return 0
    for index in range(max(match.values(), default=0), 0, -1):
        count = 0
        for voter in voters:
            if voter in match and match[voter] >= index:
                count += 1
        if 2 * count > len(voters):
            return index
    return 0


def brute_force_outcome(voters: list[Replica], votes: dict[Replica, bool]) -> VoteResult:
    """Try every combination of the missing votes."""
    silent = [voter for voter in voters if voter not in votes]
    wins: set[bool] = set()
    for rest in product((True, False), repeat=len(silent)):
        complete = {**votes, **dict(zip(silent, rest, strict=True))}
        wins.add(2 * sum(complete[voter] for voter in voters) > len(voters))
    if wins == {True}:
        return VoteResult.WON
    return VoteResult.LOST if wins == {False} else VoteResult.PENDING


@pytest.mark.slow_variants
@pytest.mark.parametrize("seed", range(20))
def test_quorum_functions_agree_with_brute_force(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(250):
        pool = replicas(rng.randrange(1, 9))
        voters = rng.sample(pool, rng.randrange(1, len(pool) + 1))
        known = rng.sample(pool, rng.randrange(0, len(pool) + 1))
        match = {replica: rng.randrange(0, 6) for replica in known}
        assert committed_index(voters, match) == brute_force_committed_index(voters, match)
        votes = {replica: rng.random() < 0.5 for replica in known}
        assert vote_result(voters, votes) is brute_force_outcome(voters, votes)
        agreeing = {replica for replica, vote in votes.items() if vote}
        assert has_majority(voters, agreeing) == (vote_result(voters, votes) is VoteResult.WON)


@pytest.mark.parametrize(
    ("match", "committed"),
    [
        ([3], 3),
        ([3, 0], 0),
        ([3, 2], 2),
        ([3, 2, 1], 2),
        ([9, 0, 0], 0),
        ([4, 4, 1, 1], 1),
        ([5, 4, 3, 2, 1], 3),
    ],
)
def test_committed_index_is_highest_index_on_majority(match: list[int], committed: int) -> None:
    voters = replicas(len(match))
    assert committed_index(voters, dict(zip(voters, match, strict=True))) == committed


def test_empty_voter_set_decides_nothing() -> None:
    outsider = replicas(2)[1]
    assert committed_index([], {outsider: 9}) == 0
    assert not has_majority([], [outsider])


def test_other_incarnation_does_not_count_toward_quorum() -> None:
    one, two, three = replicas(3)
    other_incarnation = two._replace(incarnation=1)
    assert committed_index([one, two, three], {one: 5, other_incarnation: 5}) == 0
    assert (
        vote_result([one, two, three], {one: True, other_incarnation: True}) is VoteResult.PENDING
    )
