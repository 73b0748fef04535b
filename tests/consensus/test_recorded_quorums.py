"""etcd's data-driven cases for majorities, put to our quorum.

An index below a new configuration needs both majorities, so the joint cases for commits apply as well. Those
for votes do not, but for the ones whose second half is absent: a candidate here asks the voters of one
configuration, as a group changes one replica at a time (thesis §4.1). Nor does the empty majority, which
agrees to everything: it only stands for an absent half, and no configuration of ours is without voters.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from mosaik.consensus.state.quorum import VoteResult, committed_index, vote_result
from mosaik.primitives.membership import Replica

ROOT = Path(__file__).resolve().parent.parent.parent
SHARED = Path(os.environ.get("MOSAIK_SHARED_DATA", ROOT.parent / "shared" / "data"))
QUORUM = SHARED / "etcd-raft" / "quorum"
OUTCOMES: Final = {
    "VoteWon": VoteResult.WON,
    "VoteLost": VoteResult.LOST,
    "VotePending": VoteResult.PENDING,
}


#: How many cases there are: for commits, for votes, and of these how many for joint majorities.
COMMITS, ASKED, JOINT = 65, 59, 35


class Case(NamedTuple):
    """One command and what it should answer.

    Attributes:
        where: file and line.
        command: ``committed`` or ``vote``.
        voters: the configuration.
        joint: the other half of a joint one; nobody without one.
        values: what each voter holds, or how it voted; ``_`` where nothing is known.
        answer: the last line of the expected output.
    """

    where: str
    command: str
    voters: tuple[int, ...]
    joint: tuple[int, ...]
    values: tuple[str, ...]
    answer: str


def cases(name: str) -> Iterator[Case]:
    path = QUORUM / name
    if not path.exists():
        return
    lines = path.read_text().splitlines()
    for at, line in enumerate(lines):
        if line != "----":
            continue
        begin = next(n for n in range(at - 1, -1, -1) if re.match(r"committed|vote", lines[n]))
        # An answer ends with a blank line, or with the next comment or command.
        end = next((n for n in range(at + 1, len(lines)) if not lines[n].strip()), len(lines))
        command = " ".join(lines[begin:at])
        arguments: dict[str, str] = dict(re.findall(r"(\w+)=\(([^)]*)\)", command))
        if not arguments.get("cfg"):
            continue
        voters, joint = _numbers(arguments["cfg"]), _numbers(arguments.get("cfgj", ""))
        given = arguments.get("idx", arguments.get("votes", ""))
        values = tuple(each.strip() for each in given.split(",") if each.strip())
        yield Case(
            f"{name}:{begin + 1}", command.split()[0], voters, joint, values, lines[end - 1].strip()
        )


def _numbers(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", text)))


def replica(number: int) -> Replica:
    return Replica(number.to_bytes(32, "big"), b"s" * 16, 0)


def known(case: Case) -> dict[Replica, str]:
    """What is known of each voter, in the order in which the configuration names them."""
    ordered = dict.fromkeys((*case.voters, *case.joint))
    return {
        replica(voter): value
        for voter, value in zip(ordered, case.values, strict=False)
        if value != "_"
    }


COMMITTED = [*cases("majority_commit.txt"), *cases("joint_commit.txt")]
VOTES = [*cases("majority_vote.txt"), *cases("joint_vote.txt")]
NOT_APPLICABLE = [case for case in VOTES if case.joint]


def test_the_cases_are_here_where_they_have_to_be() -> None:
    if not QUORUM.is_dir():
        assert "shared-data" not in os.environ.get("MOSAIK_REQUIRE", "").split(",")
        pytest.skip("the recorded cases are not on this machine; MOSAIK_SHARED_DATA names them")
    assert len(COMMITTED) == COMMITS
    assert len(VOTES) == ASKED
    assert len(NOT_APPLICABLE) == JOINT
    assert {case.answer for case in VOTES} == OUTCOMES.keys()


@pytest.mark.parametrize("case", COMMITTED, ids=lambda case: case.where)
def test_the_same_index_is_committed(case: Case) -> None:
    match = {who: int(value) for who, value in known(case).items()}
    new, old = ({replica(each) for each in voters} for voters in (case.voters, case.joint))
    assert committed_index(new, match, old) == int(case.answer)


@pytest.mark.parametrize(
    "case",
    [case for case in VOTES if case not in NOT_APPLICABLE],
    ids=lambda case: case.where,
)
def test_the_same_vote_is_won(case: Case) -> None:
    votes = {who: value == "y" for who, value in known(case).items()}
    assert vote_result({replica(voter) for voter in case.voters}, votes) is OUTCOMES[case.answer]
