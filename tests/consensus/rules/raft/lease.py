"""While a replica holds a read lease, nothing above its read index is committed."""

from mosaik.consensus import ChangeSettings
from mosaik.consensus.messages import AppendEntriesReply, ReadIndexReply
from mosaik.consensus.raft import leader, lease, read_index
from mosaik.consensus.state.leases import LeaseState
from mosaik.consensus.state.roles import LeaderState
from mosaik.primitives.membership import GroupSettings
from tests.consensus.editing import edits
from tests.consensus.rules.helpers import (
    consensus_of,
    core_of,
    do,
    feed,
    group,
    in_flight,
    inject,
    replicate,
    view_of,
)
from tests.consensus.rules.rule import rule
from tests.consensus.transcript import Transcript
from tests.planting import bug, skips

__all__: list[str] = []

#: Seconds. It is half of the election timeout, and two heartbeats.
LEASE = 0.5


def propose_lease(transcript: Transcript, seconds: float) -> None:
    settings = GroupSettings(5, False, read_lease_ms=round(seconds * 1000))
    feed(transcript, 1, ChangeSettings(core_of(transcript, 1).config_index, settings))


def leased_group(*numbers: int) -> Transcript:
    transcript = group(*numbers)
    propose_lease(transcript, LEASE)
    do(transcript, "submit 1 first", "run 1")
    return transcript


def leased_index(transcript: Transcript, number: int) -> int:
    return lease.leased_index(core_of(transcript, number), transcript.now)


def acquire(transcript: Transcript, number: int) -> int:
    assert not leased_index(transcript, number)
    do(transcript, f"read {number}", "deliver")
    index = leased_index(transcript, number)
    assert index
    return index


def assert_commit_resumes_after_lease(transcript: Transcript, number: int, index: int) -> None:
    core = core_of(transcript, number)
    do(transcript, f"run {LEASE - 0.01}")
    assert core.is_leader
    assert core.commit_index == index
    do(transcript, "run 0.02")
    assert core.commit_index > index
    assert transcript._one(str(number)).deadline > transcript.now + 0.001, "the timer has ended"


@rule(
    "a new leader commits nothing until the leases of its predecessor have ended",
    bug("it does not wait", edits(lease.on_elected, " + seconds", "")),
    bug(
        "it waits only as long as a holder reads",
        edits(lease.on_elected, " + seconds", " + seconds * USABLE"),
    ),
)
def new_leader_waits_for_leases() -> None:
    transcript = leased_group(1, 2, 3)
    index = acquire(transcript, 3)
    do(transcript, "cut 3/1,2", "transfer 1 2")
    assert_commit_resumes_after_lease(transcript, 2, index)


@rule(
    "a new leader waits for the previous lease if a change of it may be uncommitted",
    bug(
        "it uses the newest setting",
        edits(lease.on_elected, "core.config_index > core.commit_index", "False"),
    ),
)
def new_leader_waits_for_leases_that_are_being_turned_off() -> None:
    transcript = leased_group(1, 2, 3)
    index = acquire(transcript, 3)
    do(transcript, "cut 3/1,2")
    propose_lease(transcript, 0)
    do(transcript, "deliver", "transfer 1 2")
    assert_commit_resumes_after_lease(transcript, 2, index)


@rule(
    "the leader commits only what a holder has stored, until the grant ends",
    bug("it ignores the holder", edits(lease.limit_commit, "stored < index", "False")),
    bug(
        "the grant ends with the holder's part",
        edits(lease.grant_to, " + seconds", " + seconds * USABLE"),
    ),
    bug("no timer ends the wait", edits(leader._quorum_index, "expiry + ", "inf + ")),
)
def commit_waits_for_holder() -> None:
    transcript = leased_group(1, 2, 3)
    do(transcript, "run 0.1")  # The grant must not end at a heartbeat.
    index = acquire(transcript, 3)
    do(transcript, "cut 3/1,2", "submit 1 a")
    assert_commit_resumes_after_lease(transcript, 1, index)


@rule(
    "a grant outlasts the removal of its holder",
    bug("the holder is forgotten", edits(lease.limit_commit, "else 0", "else index")),
)
def commit_waits_for_removed_holder() -> None:
    transcript = leased_group(1, 2, 3)
    acquire(transcript, 3)
    do(transcript, "remove 1 3", "deliver persist=1 1>3 persist=3 3>1", "cut 3/1,2", "deliver")
    assert len(core_of(transcript, 1).configuration.voters) == 2
    assert_commit_resumes_after_lease(transcript, 1, leased_index(transcript, 3))


@rule(
    "a holder's read waits for every entry that it has stored",
    bug(
        "it uses its commit index",
        edits(lease.leased_index, "core.log.stable", "core.commit_index"),
    ),
)
def holder_reads_at_its_stored_index() -> None:
    transcript = leased_group(1, 2, 3)
    index = acquire(transcript, 3)
    do(transcript, "submit 1 a")
    replicate(transcript, 1, 3)
    assert core_of(transcript, 3).commit_index == index
    assert leased_index(transcript, 3) == core_of(transcript, 1).commit_index == index + 1


@rule(
    "a lease covers what was committed without its holder before the grant",
    bug("it has the index of the round", edits(read_index._reply, "if seconds:", "if False:")),
    bug(
        "the holder uses only its log",
        edits(lease.leased_index, "max(state.granted_index,", "max(0,"),
    ),
)
def lease_starts_at_commit_index_of_its_grant() -> None:
    transcript = leased_group(1, 2, 3, 4, 5)
    do(transcript, "submit 1 a", "deliver persist=1 1>2 persist=2 1>3 persist=3")
    do(transcript, "read 5", "deliver 5>1 2>1 3>1", "deliver 1>2 2>1 1>3 3>1 1>5")
    assert core_of(transcript, 5).log.stable < core_of(transcript, 1).commit_index
    assert leased_index(transcript, 5) == core_of(transcript, 1).commit_index


@rule(
    "a holder uses nine tenths of a lease, counted from its request",
    bug(
        "a follower counts from the reply",
        edits(read_index.on_read_index_reply, "read.sent_at", "core.lease_now"),
    ),
    bug(
        "the leader counts from the reply",
        edits(read_index.release_confirmed, "pending.sent_at", "core.lease_now"),
    ),
    bug("it uses all", edits(lease.on_granted, " * USABLE", "")),
)
def lease_is_counted_from_the_request() -> None:
    for number in (1, 2):
        transcript = leased_group(1, 2, 3)
        do(transcript, f"read {number}", "tick 0.2", "run 0.24")
        assert leased_index(transcript, number)
        do(transcript, "run 0.02")
        assert not leased_index(transcript, number)


@rule(
    "a lease ends with its configuration",
    bug(
        "it continues",
        edits(lease.leased_index, "core.config_index > state.granted_index", "False"),
    ),
)
def shorter_setting_ends_longer_leases() -> None:
    transcript = leased_group(1, 2, 3)
    acquire(transcript, 1)
    acquire(transcript, 3)
    propose_lease(transcript, 0.01)
    do(transcript, "run 0.3")
    assert leased_index(transcript, 1) == leased_index(transcript, 3) == 0


@rule(
    "no lease is granted under an uncommitted setting, which the next leader may lack",
    bug("one is", edits(lease.duration, "core.config_index <= core.commit_index", "True")),
)
def uncommitted_setting_grants_no_lease() -> None:
    transcript = leased_group(1, 2, 3)
    propose_lease(transcript, 2)
    do(transcript, "drop all", "read 3", "deliver 3>1 1>3")
    assert not core_of(transcript, 3).reads.forwarded
    assert not leased_index(transcript, 3)


@rule(
    "a holder whose disk has stopped cannot renew its lease for ever",
    bug("it can", edits(lease._is_caught_up, "previous is None", "True")),
)
def stalled_holder_loses_its_lease() -> None:
    transcript = leased_group(1, 2, 3)
    index = acquire(transcript, 3)
    do(transcript, "submit 1 a")
    for _ in range(4):
        do(transcript, "read 3", "deliver 3>1 1>3", "tick 0.2")
        replicate(transcript, 1, 2)
    assert core_of(transcript, 1).commit_index > index


@rule(
    "a commit that a holder keeps below a new configuration needs the old majority",
    bug(
        "the old majority is checked before the limit",
        edits(
            leader._quorum_index,
            "if index < core.config_index",
            "if committed_index(voters, indices) < core.config_index",
        ),
    ),
)
def limited_commit_needs_old_majority() -> None:
    transcript = leased_group(1, 2, 3, 4)
    do(transcript, "node 5 observer", "bond all", "run 2")
    acquire(transcript, 5)
    do(transcript, "cut 4/1,2,3,5", "remove 1 4", "deliver persist=1 1>5 persist=5 5>1")
    do(transcript, "deliver 1>2 persist=2 1>3 persist=3", "submit 1 a")
    core = core_of(transcript, 1)
    command = core.log.last.index
    do(transcript, "deliver persist=1 1>5 persist=5 5>1 2>1 3>1")
    assert core.config_index == command + 1
    do(transcript, "deliver persist=1 1>2 persist=2 persist=2 2>1")
    assert core.commit_index == command - 1


def write_beside_holder(transcript: Transcript, delay: float) -> str:
    """Let n3 read, and store a command this many seconds after the quorum. Return how its lease stands."""
    do(transcript, "read 3", "deliver")
    state = consensus_of(transcript, 1).read_leases(transcript.now + LEASE)
    do(transcript, "submit 1 a")
    replicate(transcript, 1, 2 if delay else 3)
    do(transcript, f"tick {delay}", "deliver")
    return state.get(core_of(transcript, 3).me.peer, "granted")


@rule(
    "a holder that keeps delaying commits gets no lease for a while, but one that seldom does keeps it",
    bug("it never gets another", edits(lease.grant_to, "_MAX_DELAYS // 2", "_MAX_DELAYS")),
    bug("no delay counts", edits(lease.limit_commit, "core.lease_now > pace.late_at", "False")),
    bug("a short wait makes up for nothing", edits(lease.limit_commit, "else -1", "else 0")),
    bug("being first makes up for nothing", edits(lease.limit_commit, "pace.delays -= 1", "pass")),
)
def slow_holder_is_denied_leases() -> None:
    transcript = leased_group(1, 2, 3)
    delays = [0.05, 0.01] * 6 + [0.05, 0] * 6
    assert {write_beside_holder(transcript, delay) for delay in delays} == {"granted"}
    assert [write_beside_holder(transcript, 0.05) for _ in range(6)][-2:] == ["granted", "withheld"]
    do(transcript, f"run {LEASE}", "read 3", "deliver")
    assert not leased_index(transcript, 3)
    do(transcript, f"run {lease.WITHHOLD_SECONDS}")
    acquire(transcript, 3)


@rule(
    "a member gets no lease while the leader does not know where its log ends",
    bug("it does", edits(lease._is_caught_up, " or not progress.replicating", "")),
)
def probed_member_gets_no_lease() -> None:
    transcript = leased_group(1, 2, 3)
    do(transcript, "unbond 1 3", "bond 1 3", "drop all", "read 3", "deliver 3>1")
    assert [each.lease for each in in_flight(transcript, 1, 3, ReadIndexReply)] == [0]


@rule(
    "a lease ends with its leader, so the holder asks the next one",
    bug("it continues", skips(LeaseState.on_leader_change)),
)
def lease_ends_with_its_leader() -> None:
    transcript = leased_group(1, 2, 3)
    acquire(transcript, 3)
    do(transcript, "transfer 1 2", "deliver")
    assert consensus_of(transcript, 3).read_leases(transcript.now) == {}


def with_held_commit() -> Transcript:
    """n1 and n2 have stored a command, whose commit waits for the lease of n3."""
    transcript = leased_group(1, 2, 3)
    acquire(transcript, 3)
    do(transcript, "cut 3/1,2", "submit 1 a", "deliver")
    return transcript


@rule(
    "the leader shows which member holds a lease, and up to which index a commit waits for it",
    bug("it hides the holder", edits(lease.describe, 'found[holder.peer] = "held"', "pass")),
    bug(
        "it hides the index", edits(leader._quorum_index, "core.leader.held_index = index", "pass")
    ),
)
def held_commit_is_visible() -> None:
    transcript = with_held_commit()
    first, holder = consensus_of(transcript, 1), core_of(transcript, 3).me.peer
    assert first.read_leases(transcript.now) == {holder: "held"}
    assert first.view.held_index == first.view.last_index > first.view.commit_index


@rule(
    "a deposed leader no longer waits for a lease",
    bug("it shows a held commit", edits(LeaderState.on_step_down, "self.held_index = 0", "pass")),
    bug(
        "from the end of the lease on, it asks for the next step at once",
        edits(LeaderState.on_step_down, " = self.commit_deadline", ""),
    ),
)
def deposed_leader_holds_no_commit() -> None:
    transcript = with_held_commit()
    inject(transcript, 2, 1, AppendEntriesReply(2, False, 0, 0))
    assert view_of(transcript, 1).held_index == 0
    steps = transcript.steps
    do(transcript, f"tick {LEASE + 0.02}")
    assert transcript.steps - steps < 20


@rule(
    "a leader that is elected again grants leases regardless of those of its earlier term",
    bug(
        "it requires entries that were truncated",
        edits(lease.on_elected, "state.grants = {}", "pass"),
    ),
)
def reelected_leader_grants_again() -> None:
    transcript = leased_group(1, 2, 3)
    do(transcript, "submit 1 a b c d e f", "drop all", "read 3", "deliver 3>1", "drop all")
    do(transcript, "unbond 1 2 died", "unbond 1 3 died", "run 1", "bond all", "run 0.5")
    do(transcript, "transfer 2 1", "run 1")
    assert view_of(transcript, 1).is_leader
    acquire(transcript, 3)
