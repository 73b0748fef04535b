"""What an entry means is in force from when it is appended until it is truncated, and not longer (§4.1)."""

from __future__ import annotations

from mosaik.consensus.messages import ClusterInfo, CommandStatus
from mosaik.consensus.state.log_summary import LogSummary
from mosaik.primitives.hard_state import HardState
from mosaik.primitives.membership import Configuration
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, tell

__all__: list[str] = []

EMPTY = Configuration()


@rule(
    "what is truncated is not in force any more",
    bug(
        "a history stays founded",
        (
            LogSummary.truncate,
            "self.bootstrapped = self.bootstrapped if self.bootstrapped < at else 0",
            "pass",
        ),
    ),
    bug(
        "a command still keeps a history from being dissolved",
        (
            LogSummary.truncate,
            "self.first_command = self.first_command if self.first_command < at else 0",
            "pass",
        ),
    ),
    bug(
        "a history stays fenced",
        (LogSummary.truncate, "self.abandon = self.abandon if self.abandon < at else 0", "pass"),
    ),
    bug(
        "a configuration stays in force",
        (LogSummary.truncate, "self.configs.pop()", "break"),
    ),
    bug(
        "what comes before goes as well",
        (LogSummary.truncate, "self.bootstrapped if self.bootstrapped < at else 0", "0"),
    ),
    bug(
        "the fence goes, wherever it stands",
        (LogSummary.truncate, "self.abandon if self.abandon < at else 0", "0"),
    ),
    bug(
        "the first command goes, wherever it stands",
        (LogSummary.truncate, "self.first_command if self.first_command < at else 0", "0"),
    ),
)
def truncation_takes_back() -> None:
    for at in range(2, 8):
        marks = LogSummary()
        marks.configs = [(1, EMPTY), (3, EMPTY)]
        marks.bootstrapped, marks.first_command, marks.abandon = 2, 4, 5
        marks.truncate(at)
        assert marks.bootstrapped == (2 if at > 2 else 0)
        assert marks.config_index == (3 if at > 3 else 1)
        assert marks.first_command == (4 if at > 4 else 0)
        assert marks.abandon == (5 if at > 5 else 0)


@rule(
    "what stands in a damaged tail is not in force until a leader supplies it again",
    bug(
        "the founding is",
        (
            LogSummary.recover,
            "hard.bootstrapped if hard.bootstrapped <= end else 0",
            "hard.bootstrapped",
        ),
    ),
    bug(
        "the first command is",
        (
            LogSummary.recover,
            "hard.first_command if hard.first_command <= end else 0",
            "hard.first_command",
        ),
    ),
    bug(
        "the fence is",
        (LogSummary.recover, "hard.abandon if hard.abandon <= end else 0", "hard.abandon"),
    ),
)
def damage_takes_back() -> None:
    hard = HardState(bootstrapped=2, first_command=4, abandon=5)
    for end in range(1, 7):
        marks = LogSummary.recover(hard, [(1, EMPTY)], end)
        assert marks.bootstrapped == (2 if end >= 2 else 0)
        assert marks.first_command == (4 if end >= 4 else 0)
        assert marks.abandon == (5 if end >= 5 else 0)


@rule(
    "a fence that another leader's entries replace is none: the history goes on",
    bug(
        "it stays",
        (LogSummary.truncate, "self.abandon = self.abandon if self.abandon < at else 0", "pass"),
    ),
)
def a_fence_may_be_taken_back() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "cut 1/2,3", "node 9", "bond 1 9", "drop all")
    core = core_of(transcript, 1)
    info = ClusterInfo(bytes(32), 1, bootstrapped=True, confirmed=True, commands=CommandStatus.NONE)
    tell(transcript, 9, 1, info)
    assert core.fenced
    do(transcript, "run 4", "unbond 1 9", "repair", "run 2")
    assert not core.fenced
    assert core.cluster_id == core_of(transcript, 2).cluster_id
    assert core.commit == core_of(transcript, 2).commit > 2
