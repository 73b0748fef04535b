"""Helpers that build small clusters and inject single inputs and messages."""

from collections.abc import Callable

import pytest

from mosaik.consensus import Consensus, EventKind, Input, Received, View
from mosaik.consensus.membership import durability
from mosaik.consensus.messages import AnyBody, Envelope, Phase, Status, Target
from mosaik.consensus.state.core import Core
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Member, Replica
from mosaik.primitives.position import Cursor
from tests.consensus.transcript import Transcript
from tests.simulation.core import Property

__all__ = [
    "consensus_of",
    "core_of",
    "do",
    "feed",
    "group",
    "in_flight",
    "inject",
    "kinds",
    "matching",
    "mixed_group",
    "raises",
    "replicate",
    "reports",
    "status",
    "view_of",
    "voters",
]


def group(*numbers: int, more: str = "", ignored: frozenset[Property] = frozenset()) -> Transcript:
    """Return a bootstrapped cluster in which n1 leads."""
    transcript = Transcript(ignored)
    names = " ".join(map(str, numbers))
    do(transcript, f"node {names} expect={len(numbers)} {more}", "bond all", "run 1")
    assert core_of(transcript, 1).is_leader
    return transcript


def mixed_group(durable: str, volatile: str) -> Transcript:
    """Return a cluster with one command and both kinds of voters, which bootstrap never allows. n1 leads."""

    def all_candidates(_: Core, candidates: list[Member]) -> list[Member]:
        return candidates

    transcript = Transcript(frozenset({Property.DURABLE_VOTERS}))
    count = len(f"{durable} {volatile}".split())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(durability, "initial_voters", all_candidates)
        do(transcript, f"node {durable} expect={count}", f"node {volatile} volatile", "bond all")
        do(transcript, "run 1", "submit 1 a", "run 1")
    assert len(voters(transcript, 1)) == count
    return transcript


def voters(transcript: Transcript, number: int) -> list[int]:
    """Return the node numbers of the voters in a node's newest configuration."""
    return [voter.peer[0] for voter in core_of(transcript, number).configuration.voters]


def do(transcript: Transcript, *commands: str) -> list[str]:
    """Run transcript commands and return their output."""
    return [line.strip() for command in commands for line in transcript.execute(command)]


def replicate(transcript: Transcript, leader: int, *others: int) -> list[str]:
    """Complete the leader's write, replicate its messages to ``others``, and deliver their replies."""
    outbound = [f"{leader}>{other} persist={other}" for other in others]
    replies = [f"{other}>{leader}" for other in others]
    return do(transcript, " ".join(["deliver", f"persist={leader}", *outbound, *replies]))


def matching(lines: list[str], start: str) -> list[str]:
    return [line for line in lines if line.startswith(start)]


def consensus_of(transcript: Transcript, number: int) -> Consensus:
    node = transcript._one(str(number))
    assert node.core is not None
    return node.core


def core_of(transcript: Transcript, number: int) -> Core:
    return consensus_of(transcript, number)._core


def view_of(transcript: Transcript, number: int) -> View:
    return consensus_of(transcript, number).view


def in_flight[B](transcript: Transcript, sender: int, receiver: int, kind: type[B]) -> list[B]:
    """Return the messages of one type that are on their way from one node to another."""
    source, destination = transcript._one(str(sender)), transcript._one(str(receiver))
    return [
        outgoing.envelope.body
        for node, outgoing in transcript._under_way
        if node is source
        and outgoing.peer == destination.peer
        and isinstance(outgoing.envelope.body, kind)
    ]


def reports(transcript: Transcript, number: int, kind: EventKind) -> list[str]:
    """Return the details of all events of one kind that a node has reported."""
    return [it.detail for name, it in transcript.events if name == f"n{number}" and it.kind is kind]


def raises(error: type[Exception], function: Callable[[], object]) -> bool:
    """Return whether a call raises. A rule must fail by an assertion, which `pytest.raises` does not."""
    try:
        function()
    except error:
        return True
    return False


def kinds(core: Core) -> list[EntryKind]:
    """Return the kinds of the entries in a log."""
    entries = core.log.entries(1, core.log.last_index)
    assert entries is not None
    return [entry.kind for entry in entries]


def feed(transcript: Transcript, number: int, *inputs: Input, persist: bool = True) -> list[str]:
    """Step a node with these inputs, complete its write, and return the output."""
    node = transcript._one(str(number))
    transcript.lines = []
    transcript.step(node, inputs)
    if persist:
        transcript._persist(node)
    return [line.strip() for line in transcript.lines]


def inject(
    transcript: Transcript,
    sender: int,
    receiver: int,
    body: AnyBody,
    *,
    cluster_id: bytes | None = None,
    incarnation: int | None = None,
    store: bytes | None = None,
    persist: bool = True,
) -> list[AnyBody]:
    """Inject a message from one node to another, and return the receiver's replies.

    Args:
        cluster_id: The cluster id in the envelope; by default the sender's.
        incarnation: The target's incarnation; by default the receiver's current one.
        store: The target's store id; by default the receiver's current one.
        persist: Complete the receiver's write.
    """
    source, destination = core_of(transcript, sender), core_of(transcript, receiver)
    target = Target(
        destination.me.store if store is None else store,
        destination.me.incarnation if incarnation is None else incarnation,
    )
    envelope_cluster = source.cluster_id if cluster_id is None else cluster_id
    under_way = transcript._under_way
    before = len(under_way)
    received = Received(Envelope(envelope_cluster, source.me, target, body))
    feed(transcript, receiver, received, persist=persist)
    answers = [outgoing for _, outgoing in list(under_way)[before:]]
    return [one.envelope.body for one in answers if one.peer == source.me.peer]


def status(
    *,
    phase: Phase = Phase.MEMBER,
    term: int = 1,
    last: tuple[int, int] = (1, 2),
    bootstrapped: bool = True,
    has_client: bool = False,
    leader: Replica | None = None,
    member: bool = True,
    lost: bool = False,
) -> Status:
    """Return the status of a member of some cluster."""
    return Status(
        phase=phase,
        term=term,
        last=Cursor(*last),
        bootstrapped=bootstrapped,
        has_commands=has_client,
        leader=leader,
        observer=False,
        volatile=False,
        reluctance=1,
        member=member,
        lost=lost,
    )
