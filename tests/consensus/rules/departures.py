"""Voters that said goodbye. Each scenario ends before ``dead_voter_timeout`` (4 s) could help."""

from __future__ import annotations

from mosaik.consensus.membership import join as joining
from mosaik.consensus.membership import reconfigure as changes
from mosaik.consensus.state import departures
from tests.consensus.rules.registry import bug, rule
from tests.consensus.rules.world import core_of, do, group, voters

__all__: list[str] = []

GOODBYE_IGNORED = bug(
    "the goodbye is ignored", (departures.on_goodbye, "if member is not None:", "if False:")
)


@rule(
    "a caught-up learner replaces a voter that said goodbye, follower or leader",
    GOODBYE_IGNORED,
    bug(
        "it then waits like any learner",
        (changes.keeps_up, "successor or progress.successor", "successor"),
    ),
)
def voters_replaced_in_turn_keep_the_quorum() -> None:
    for count in (3, 5):
        transcript = group(*range(1, count + 1))
        for old in range(1, count + 1):
            new = old + count
            do(transcript, f"close {old}", "run 0.5", f"node {new}", "bond all", "run 1.6")
            assert voters(transcript, new) == list(range(old + 1, new + 1))


@rule(
    "a voter that said goodbye is removed from an even number of voters without a learner",
    GOODBYE_IGNORED,
    bug(
        "it is not",
        (changes._replace_departed, "len(voters) < 4 or len(voters) % 2", "True"),
    ),
)
def successors_that_start_first_keep_the_quorum() -> None:
    transcript = group(1, 2, 3)
    for old in (1, 2, 3):
        do(transcript, f"node {old + 3}", "bond all", "run 3.5")
        assert voters(transcript, old) == list(range(old, old + 4))
        do(transcript, f"close {old}", "run 1")
        assert voters(transcript, old + 3) == list(range(old + 1, old + 4))


@rule(
    "a restart without a learner changes no configuration",
    bug(
        "it does among three or five",
        (changes._replace_departed, "len(voters) < 4 or len(voters) % 2", "len(voters) < 3"),
    ),
    bug("it does among two", (changes._replace_departed, "len(voters) < 4 or ", "")),
)
def restart_without_a_learner_changes_nothing() -> None:
    for count in (2, 3, 5):
        transcript = group(*range(1, count + 1))
        do(transcript, "close 2", "run 0.8", "start 2", "bond all", "run 3")
        assert core_of(transcript, 2).config_index == 1


@rule(
    "a voter that crashed keeps its place until dead_voter_timeout, also after an earlier goodbye",
    bug("the goodbye is kept", (departures.on_bonded, "core.departed.remove(replica)", "pass")),
)
def return_cancels_a_goodbye() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "close 3", "run 0.5", "start 3", "bond all", "run 0.5")
    do(transcript, "crash 3", "node 4", "bond all", "run 2")
    assert voters(transcript, 1) == [1, 2, 3]


@rule(
    "a leader that did not hear a goodbye learns it from its peers",
    bug("it does not", (departures.on_status, "in status.departed:", "in ():")),
)
def goodbye_survives_restarts_of_the_other_voters() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "close 3", "run 0.3")
    for number in (1, 2):
        do(transcript, f"crash {number}", f"start {number}", "bond all", "run 1.6")
    do(transcript, "node 4", "bond all", "run 1.6")
    assert voters(transcript, 4) == [1, 2, 4]


@rule(
    "a departed voter is removed only after a quorum of the others has stored an entry since",
    bug(
        "a recent answer is enough",
        (changes._replace_departed, "Removal([])", "Removal([], proof=1)"),
    ),
    bug(
        "the learner is promoted beside it, and is then needed for a quorum",
        (changes.next_voter, "each in core.departed or ", ""),
    ),
    bug(
        "the removal goes on after the voter has returned",
        (departures.on_bonded, "del core.removing[replica]", "pass"),
    ),
)
def departed_voter_is_kept_while_another_is_silent() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "node 4", "bond all", "run 1", "cut 2/1,3,4", "close 3", "run 0.5")
    assert voters(transcript, 1) == [1, 2, 3]
    do(transcript, "start 3", "bond 1 3 4", "repair", "bond all", "run 0.6")
    assert 3 in voters(transcript, 1)


@rule(
    "one learner replaces one voter",
    bug(
        "all departed voters are removed before it is promoted",
        (changes._replace_departed, "if progress.successor and", "if False and"),
    ),
)
def one_learner_replaces_one_of_two_departed_voters() -> None:
    transcript = group(1, 2, 3, 4, 5)
    do(transcript, "close 4", "close 5", "node 6", "bond all", "run 3")
    assert voters(transcript, 1) == [1, 2, 3, 5, 6]


@rule(
    "a voter that was replaced and restarts with its log is a member again at once",
    bug(
        "the leader does not tell it",
        (departures.on_return, "if core.is_leader and", "if False and"),
    ),
    bug(
        "it does not ask",
        (joining.on_join_reply, "if not (core.pristine", "if False and (core.pristine"),
    ),
)
def replaced_voter_rejoins_with_its_log() -> None:
    transcript = group(1, 2, 3)
    replica = core_of(transcript, 3).me
    do(transcript, "close 3", "node 4", "bond all", "run 1.6", "submit 1 a")
    assert voters(transcript, 1) == [1, 2, 4]
    do(transcript, "start 3", "bond all", "run 0.3")
    assert core_of(transcript, 1).configuration.learners == (replica,)
    assert core_of(transcript, 3).commit == core_of(transcript, 1).commit
