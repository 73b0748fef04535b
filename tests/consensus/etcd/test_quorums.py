"""etcd's data-driven cases for quorums, run against mosaik's quorum functions.

The joint commit cases apply, because an index below a new configuration needs both majorities. The
joint vote cases apply only if their second half is empty, because a group changes one replica at a
time and a candidate uses a single configuration (thesis §4.1). The cases with an empty majority are
skipped too. etcd uses it for an absent half, and mosaik has no configuration without voters.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from mosaik.consensus.state.quorum import VoteResult, committed_index, vote_result
from mosaik.primitives.membership import Replica

ROOT = Path(__file__).resolve().parents[3]
SHARED = Path(os.environ.get("MOSAIK_SHARED_DATA", ROOT.parent / "shared" / "data"))
QUORUM = SHARED / "etcd-raft" / "quorum"
OUTCOMES: Final = {
    "VoteWon": VoteResult.WON,
    "VoteLost": VoteResult.LOST,
    "VotePending": VoteResult.PENDING,
}


#: The expected number of commit cases, of vote cases, and of joint vote cases.
COMMIT_CASES, VOTE_CASES, JOINT_VOTE_CASES = 65, 59, 35


class Case(NamedTuple):
    """One command and its expected result.

    Attributes:
        where: The file and line.
        command: `committed` or `vote`.
        voters: The configuration.
        joint: The other half of a joint configuration, or empty.
        values: The match index or the vote of each voter. `_` means unknown.
        answer: The last line of the expected output.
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
        # The expected output ends at a blank line.
        end = next((n for n in range(at + 1, len(lines)) if not lines[n].strip()), len(lines))
        command = " ".join(lines[begin:at])
        arguments: dict[str, str] = dict(re.findall(r"(\w+)=\(([^)]*)\)", command))
        if not arguments.get("cfg"):
            continue
        voters, joint = _numbers(arguments["cfg"]), _numbers(arguments.get("cfgj", ""))
        text = arguments.get("idx", arguments.get("votes", ""))
        values = tuple(each.strip() for each in text.split(",") if each.strip())
        yield Case(
            f"{name}:{begin + 1}", command.split()[0], voters, joint, values, lines[end - 1].strip()
        )


def _numbers(text: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", text)))


def replica(number: int) -> Replica:
    return Replica(number.to_bytes(32, "big"), b"s" * 16, 0)


def known(case: Case) -> dict[Replica, str]:
    """Return the known value of each voter. Values are listed in configuration order."""
    ordered = dict.fromkeys((*case.voters, *case.joint))
    return {
        replica(voter): value
        for voter, value in zip(ordered, case.values, strict=False)
        if value != "_"
    }


COMMITTED = [*cases("majority_commit.txt"), *cases("joint_commit.txt")]
VOTES = [*cases("majority_vote.txt"), *cases("joint_vote.txt")]
NOT_APPLICABLE = [case for case in VOTES if case.joint]


def test_etcd_cases_are_present_when_required() -> None:
    if not QUORUM.is_dir():
        assert "shared-data" not in os.environ.get("MOSAIK_REQUIRE", "").split(",")
        pytest.skip("etcd's test data is missing; set MOSAIK_SHARED_DATA to its location")
    assert len(COMMITTED) == COMMIT_CASES
    assert len(VOTES) == VOTE_CASES
    assert len(NOT_APPLICABLE) == JOINT_VOTE_CASES
    assert {case.answer for case in VOTES} == OUTCOMES.keys()


@pytest.mark.parametrize("case", COMMITTED, ids=lambda case: case.where)
def test_committed_index_matches_etcd(case: Case) -> None:
    match = {voter: int(value) for voter, value in known(case).items()}
    new, old = ({replica(each) for each in voters} for voters in (case.voters, case.joint))
    assert committed_index(new, match, old) == int(case.answer)


@pytest.mark.parametrize(
    "case",
    [case for case in VOTES if case not in NOT_APPLICABLE],
    ids=lambda case: case.where,
)
def test_vote_outcome_matches_etcd(case: Case) -> None:
    votes = {voter: value == "y" for voter, value in known(case).items()}
    assert vote_result({replica(voter) for voter in case.voters}, votes) is OUTCOMES[case.answer]
