"""etcd's data-driven test cases for configuration changes.

Each command changes the configuration that the previous one produced. Its requests consist of a
letter and a node number: `v1` makes node 1 a voter, `l1` makes it a learner, `r1` removes it, and
`u1` updates metadata that Raft ignores.
"""

import re
from collections.abc import Collection, Iterable
from enum import Enum
from itertools import groupby
from typing import Final, NamedTuple

from tests.consensus.etcd.blocks import Block, blocks

__all__ = ["ALL_VOTERS_GONE", "Case", "SkipReason", "State", "apply_request", "cases", "sequences"]

#: etcd's error for a change that would leave no voters.
ALL_VOTERS_GONE: Final = "removed all voters"
_REFUSALS: Final = {
    ALL_VOTERS_GONE,
    "more than one voter changed without entering joint config",
    "config is already joint",
    "can't leave a non-joint config",
    "can't make a zero-voter config joint",
    "can't apply simple config change in joint config",
}
_CONFIGURATION: Final = re.compile(
    r"voters=\((?P<voters>[\d ]+)\)(?P<joint>&&\([\d ]+\))?"
    r"(?: learners=\((?P<learners>[\d ]+)\))?(?: learners_next=\([\d ]+\))?(?: autoleave)?"
)


class State(NamedTuple):
    """The voters and learners of a configuration, as node numbers."""

    voters: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()

    def __str__(self) -> str:
        return f"voters {sorted(self.voters)} learners {sorted(self.learners)}"


class Case(NamedTuple):
    """One command and its expected result.

    Attributes:
        file: The name of the file.
        line: The line number of the command.
        command: `simple`, `enter-joint` or `leave-joint`.
        requests: The requested changes.
        before: The configuration before the command. For a joint one, this is the incoming half.
        joint: Whether that configuration is joint.
        after: The configuration after the command.
        refusal: etcd's error, or an empty string if the command succeeds.
    """

    file: str
    line: int
    command: str
    requests: tuple[str, ...]
    before: State
    joint: bool
    after: State
    refusal: str

    @property
    def where(self) -> str:
        return f"{self.file}:{self.line}"


def cases() -> list[Case]:
    """Return all cases in file order."""
    result: list[Case] = []
    for _, of_one_file in groupby(blocks("confchange"), key=lambda block: block.file):
        state, joint = State(), False
        for block in of_one_file:
            case, joint = _case(block, state, joint)
            state = case.after
            result.append(case)
    return result


def _case(block: Block, before: State, joint: bool) -> tuple[Case, bool]:
    """Return the case, and whether it results in a joint configuration."""
    expected = block.expected[0]
    configuration = _CONFIGURATION.fullmatch(expected)
    if configuration is None:
        assert expected in _REFUSALS, f"{block.where}: {expected}"
        after, is_joint = before, joint
    else:
        after = State(_numbers(configuration["voters"]), _numbers(configuration["learners"] or ""))
        is_joint = configuration["joint"] is not None
    requests = tuple(word for line in block.arguments for word in line.split())
    command = block.command.split()[0]
    refusal = "" if configuration is not None else expected
    return Case(block.file, block.line, command, requests, before, joint, after, refusal), is_joint


def _numbers(text: str) -> frozenset[int]:
    return frozenset(map(int, text.split()))


def apply_request(state: State, request: str) -> State:
    """Return the configuration after one request."""
    kind, number = request[0], {int(request[1:])}
    voters, learners = state.voters - number, state.learners - number
    if kind == "u":
        return state
    return State(
        voters | (number if kind == "v" else set()), learners | (number if kind == "l" else set())
    )


class SkipReason(Enum):
    """The reason why a case does not apply to mosaik."""

    JOINT = (
        "a group changes one replica at a time (thesis §4.1), so there are no joint configurations"
    )
    NODE_ZERO = "there is no equivalent of etcd's node id 0, which means no node"
    UPDATED = "a member's metadata is fixed when it joins"
    DEMOTED = "a voter cannot request its demotion; it leaves and rejoins as a new replica instead"
    CONCURRENT = (
        "each replica requests its own change, and the leader applies concurrent "
        "requests one at a time instead of rejecting them"
    )

    @classmethod
    def of(cls, case: Case) -> SkipReason | None:
        """Return the first reason that applies to the case, or None."""
        if case.command != "simple" or case.joint:
            return cls.JOINT
        if any(int(request[1:]) == 0 for request in case.requests):
            return cls.NODE_ZERO
        if any(request.startswith("u") for request in case.requests):
            return cls.UPDATED
        state = case.before
        for request in case.requests:
            if request.startswith("l") and int(request[1:]) in state.voters:
                return cls.DEMOTED
            state = apply_request(state, request)
        return cls.CONCURRENT if len(case.before.voters ^ state.voters) > 1 else None


def sequences(all_cases: Iterable[Case], skipped: Collection[str]) -> list[list[Case]]:
    """Split the cases into sequences that one group can run. A skipped case ends a sequence."""
    result: list[list[Case]] = []
    follows = ""
    for case in all_cases:
        if case.where in skipped:
            follows = ""
            continue
        # Without a configuration, earlier requests have had no effect.
        if case.file != follows or not case.before.voters:
            result.append([])
        result[-1].append(case)
        follows = case.file
    return result
