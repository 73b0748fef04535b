"""When a cluster that was restored from a backup ends its wait for members."""

from dataclasses import replace

from msgspec import structs

from mosaik.consensus import Accepted, EventKind, Refused, Submit
from mosaik.consensus.membership import reconfigure
from mosaik.consensus.membership.restored import update_wait
from mosaik.primitives.membership import Configuration
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import consensus_of, core_of, do, voters
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import Bug, bug, returns, wraps
from tests.simulation.core.restore import restore

__all__: list[str] = []


def restored(*others: str, max_voters: int = 5) -> Transcript:
    """Restore n1, which expects three members. Return once the nodes ``others`` have joined as learners."""
    transcript = Transcript()
    transcript.scenario = replace(transcript.scenario, restored=True, max_voters=max_voters)
    do(transcript, "node 1 expect=3", "crash 1")
    restore(transcript.ledger, transcript._one("1"))
    do(transcript, "start 1", "run 2", *(f"node {each}" for each in others), "bond all", "deliver")
    assert (len(core_of(transcript, 1).configuration.members), voters(transcript, 1)) == (3, [1])
    return transcript


def refusal(transcript: Transcript, number: int = 1) -> str:
    """Submit a command, and return why the node refuses it. Return an empty text if it accepts it."""
    (result,) = (
        consensus_of(transcript, number).step([Submit(1, [b"a"])], transcript.now, 0).results
    )
    assert isinstance(result, Accepted | Refused)
    return result.reason if isinstance(result, Refused) else ""


def without(name: str, old: str, new: str = "") -> Bug:
    return bug(name, edits(Configuration.awaits_second_voter, old, new))


@rule(
    "a restored cluster refuses commands until a second member votes, and promotes that member without delay",
    bug(
        "learners end the wait",
        returns(Configuration.awaits_second_voter, False),
    ),
    without("it waits for all voters", "len(self.voters) == 1 <", "len(self.voters) <"),
    bug(
        "the promotion takes the usual time",
        edits(reconfigure.is_caught_up, " or core.configuration.awaits_second_voter", ""),
    ),
)
def restored_cluster_waits_for_second_voter() -> None:
    transcript = restored("2", "3")
    do(transcript, "run 0.2")
    assert "until a second member has caught up" in refusal(transcript)
    do(transcript, "crash 3", "run 1")
    assert (voters(transcript, 1), refusal(transcript)) == ([1, 2], "")


@rule(
    "a restored cluster waits for no vote of an observer or a volatile member",
    without("it waits for an observer", "member.observer or "),
    without("it waits for a volatile member", " or member.volatile"),
)
def restored_cluster_with_observers_accepts_commands() -> None:
    transcript = restored("2 observer", "3 volatile")
    do(transcript, "node 4 observer", "bond all", "run 1")
    assert (voters(transcript, 1), refusal(transcript)) == ([1], "")


@rule(
    "a restored cluster that may have only one voter waits for no second one",
    without("max_voters is ignored", "has_room and "),
)
def restored_cluster_with_one_place_accepts_commands() -> None:
    assert not refusal(restored("2", "3", max_voters=1))


@rule(
    "a bootstrap_expect of 1 ends the wait for a learner that does not catch up",
    without("the wait goes on", "self.awaited_members > 1", "self.awaited_members > 0"),
)
def lower_bootstrap_expect_ends_wait_for_second_voter() -> None:
    transcript = restored("2", "3")
    do(transcript, "cut 1/2,3", "crash 1")
    node = transcript._one("1")
    node.parameters = structs.replace(node.parameters, bootstrap_expect=1)
    do(transcript, "start 1", "run 2")
    assert (voters(transcript, 1), refusal(transcript)) == ([1], "")


@rule(
    "a restored cluster still waits when only reluctant members are left",
    bug(
        "the mark is lost",
        edits(Configuration.with_awaited_members, "count and not marked", "False"),
    ),
)
def wait_outlasts_last_ordinary_member() -> None:
    transcript = restored("2 reluctant", "3 volatile reluctant")
    do(transcript, "run 3", "leave 1", "run 5")
    assert voters(transcript, 2) == [2]
    assert "until it has 3 durable members" in refusal(transcript, 2)


def without_list(update):
    def ignoring(core):
        core.parameters = structs.replace(core.parameters, lists_peers=False)
        return update(core)

    return ignoring


@rule(
    "without `bootstrap_expect`, a restored node waits for a second voter if it lists peers",
    bug("the list is ignored", wraps(update_wait, without_list)),
)
def restored_node_that_lists_peers_waits() -> None:
    for lists_peers in False, True:
        transcript = Transcript()
        do(transcript, "node 1", "crash 1")
        node = transcript._one("1")
        node.parameters = structs.replace(node.parameters, lists_peers=lists_peers)
        restore(transcript.ledger, node)
        do(transcript, "start 1", "run 2")
        assert ("until it has 2 durable members" in refusal(transcript)) is lists_peers
    assert [each.kind for _, each in transcript.events].count(EventKind.AWAITING_MEMBERS) == 1
    do(transcript, "node 2", "bond all", "run 2")
    assert (voters(transcript, 1), refusal(transcript)) == ([1, 2], "")
