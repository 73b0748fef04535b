"""When a replica testifies, and when the leader takes a testimony instead of a round."""

from msgspec.structs import replace

from mosaik.consensus import Consensus
from mosaik.consensus.raft import read_index
from mosaik.primitives.testimony import Testimony as Statement
from tests.consensus.editing import edits
from tests.consensus.rules.faults.rollback import roll_back_second_node
from tests.consensus.rules.helpers import core_of, do, group
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, replaces
from tests.simulation.core import Property

__all__: list[str] = []


def given_by(transcript: Transcript, number: int) -> Statement | None:
    return read_index.testimony(core_of(transcript, number))


def claimed_for(transcript: Transcript, number: int) -> Statement:
    """Return the testimony of a replica, even if it would give none."""
    core = core_of(transcript, number)
    return Statement(core.parameters.group, core.cluster_id, core.me, core.term)


def index_at(transcript: Transcript, number: int, testimony: Statement) -> int:
    consensus = transcript._one(str(number)).core
    assert consensus is not None
    return consensus.witnessed_index(testimony)


@rule(
    "a testimony counts only for its own group, cluster, term and replica",
    bug(
        "the cluster is ignored",
        edits(read_index.witnessed_index, "testimony.cluster_id != core.cluster_id", "False"),
    ),
    bug(
        "the group is ignored",
        edits(read_index.witnessed_index, "testimony.group != core.parameters.group", "False"),
    ),
    bug("the term is ignored", edits(read_index.witnessed_index, "testimony.term", "core.term")),
    bug(
        "the replica is ignored",
        edits(read_index.witnessed_index, "testimony.replica", "core.configuration.voters[1]"),
    ),
)
def foreign_testimony_confirms_no_read() -> None:
    transcript = group(1, 2, 3)
    testimony, leader = given_by(transcript, 2), core_of(transcript, 1)
    assert testimony is not None
    assert index_at(transcript, 1, testimony) == leader.commit_index > 0
    assert not index_at(transcript, 3, testimony)
    for other in (
        replace(testimony, group=b"g" * 32),
        replace(testimony, cluster_id=b"c" * 32),
        replace(testimony, term=testimony.term + 1),
        replace(testimony, replica=testimony.replica._replace(incarnation=9)),
        replace(testimony, replica=leader.me),
    ):
        assert not index_at(transcript, 1, other)


@rule(
    "a testimony counts only if it makes a majority of the leader's newest configuration",
    bug(
        "any voter counts",
        edits(
            read_index._is_confirmed_by_request,
            "has_majority(core.configuration.voters, (core.me, sender))",
            "sender in core.configuration.voters",
        ),
    ),
)
def witness_from_before_a_change_of_voters_confirms_no_read() -> None:
    transcript = group(1, 2, 3)
    testimony = given_by(transcript, 2)
    assert testimony is not None
    do(transcript, "node 4 5", "bond all", "run 15")
    assert len(core_of(transcript, 1).configuration.voters) == 5
    assert core_of(transcript, 1).term == testimony.term
    assert not index_at(transcript, 1, testimony)
    assert given_by(transcript, 2) is None


@rule(
    "a testimony counts only after the leader has committed in its term",
    bug(
        "it counts at once",
        edits(read_index._is_confirmed_by_request, " and leader.has_committed_in_term(core)", ""),
    ),
)
def witness_to_new_leader_confirms_no_read() -> None:
    transcript = group(1, 2, 3)
    do(transcript, "transfer 1 2", "deliver 1>2 persist=2 2>3 persist=3 3>2")
    assert core_of(transcript, 2).is_leader
    assert not index_at(transcript, 2, claimed_for(transcript, 3))


@rule(
    "a replica that has restarted testifies only after it has heard from a leader",
    bug(
        "it testifies to the term in its store",
        replaces(
            read_index.testimony,
            lambda core: Statement(core.parameters.group, core.cluster_id, core.me, core.term),
        ),
    ),
)
def replica_that_forgot_its_vote_does_not_testify() -> None:
    transcript = group(1, 2, 3, ignored=frozenset(Property))
    do(transcript, "save 2", "cut 1/2,3", "run 5")
    do(transcript, "crash 2", "drop all", "roll back 2", "start 2")
    assert core_of(transcript, 2).term < core_of(transcript, 3).term
    assert given_by(transcript, 2) is None


@rule(
    "the leader takes no testimony of a replica that seems to have been rolled back",
    bug(
        "it takes it",
        edits(
            Consensus.witnessed_index,
            "rollback.is_suspected(self._core, testimony.replica)",
            "False",
        ),
    ),
)
def rolled_back_replica_is_no_witness() -> None:
    transcript = group(1, 2, 3)
    roll_back_second_node(transcript)
    do(transcript, "deliver")
    assert core_of(transcript, 2).quarantined
    assert given_by(transcript, 2) is None
    assert not index_at(transcript, 1, claimed_for(transcript, 2))


@rule(
    "a replica with a suspect tail does not testify",
    bug("it does", edits(read_index.testimony, " and core.is_store_intact", "")),
)
def suspect_replica_does_not_testify() -> None:
    transcript = group(1, 2, 3)
    core = core_of(transcript, 2)
    assert given_by(transcript, 2) is not None
    core.suspect = core.log.last_index + 1
    assert given_by(transcript, 2) is None
