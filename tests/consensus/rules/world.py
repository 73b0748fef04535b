"""Small worlds in which one rule matters, and single messages that are put into them."""

from __future__ import annotations

import pytest

from mosaik.consensus import Input, Received
from mosaik.consensus.membership import durability
from mosaik.consensus.messages import AnyBody, Envelope, Phase, Status, Target
from mosaik.consensus.state.core import Core
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.membership import Configuration, Member, Replica
from mosaik.primitives.position import Cursor
from tests.consensus.simulation import Property
from tests.consensus.transcript import Transcript

__all__ = [
    "answer",
    "ask",
    "core_of",
    "do",
    "group",
    "kinds",
    "mixed_group",
    "said",
    "status",
    "tell",
    "voters",
]


def group(*numbers: int, more: str = "", ignored: frozenset[Property] = frozenset()) -> Transcript:
    """A founded group with a leader, n1."""
    transcript = Transcript(ignored)
    names = " ".join(map(str, numbers))
    do(transcript, f"node {names} expect={len(numbers)} {more}", "bond all", "run 1")
    assert core_of(transcript, 1).is_leader
    return transcript


def mixed_group(durable: str, volatile: str) -> Transcript:
    """A group with one command and voters of both kinds, as earlier versions made them. n1 leads."""

    def everyone(_: Core, candidates: list[Member]) -> list[Member]:
        return candidates

    def none(_: Configuration) -> list[Replica]:
        return []

    transcript = Transcript(frozenset({Property.DURABLE_VOTERS}))
    count = len(f"{durable} {volatile}".split())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(durability, "initial_voters", everyone)
        patch.setattr(durability, "misplaced_voters", none)
        do(transcript, f"node {durable} expect={count}", f"node {volatile} volatile", "bond all")
        do(transcript, "run 1", "submit 1 a", "run 1")
    assert len(voters(transcript, 1)) == count
    return transcript


def voters(transcript: Transcript, number: int) -> list[int]:
    """The numbers of the voters in a node's newest configuration."""
    return [voter.peer[0] for voter in core_of(transcript, number).configuration.voters]


def do(transcript: Transcript, *commands: str) -> list[str]:
    """What happens on these commands."""
    return [line.strip() for command in commands for line in transcript.execute(command)]


def answer(transcript: Transcript, leader: int, *others: int) -> list[str]:
    """A leader's disk and they store what he has said, and he hears that."""
    there = [f"{leader}>{other} persist={other}" for other in others]
    back = [f"{other}>{leader}" for other in others]
    return do(transcript, " ".join(["deliver", f"persist={leader}", *there, *back]))


def said(lines: list[str], start: str) -> list[str]:
    return [line for line in lines if line.startswith(start)]


def core_of(transcript: Transcript, number: int) -> Core:
    node = transcript._one(str(number))
    assert node.core is not None
    return node.core._core


def kinds(core: Core) -> list[EntryKind]:
    """What its log holds."""
    entries = core.log.entries(1, core.log.last_index)
    assert entries is not None
    return [entry.kind for entry in entries]


def ask(transcript: Transcript, number: int, *inputs: Input, persist: bool = True) -> list[str]:
    """What happens when a node is given these inputs, and its disk is quick."""
    node = transcript._one(str(number))
    transcript.lines = []
    transcript.step(node, inputs)
    if persist:
        transcript._persist(node)
    return [line.strip() for line in transcript.lines]


def tell(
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
    """Has one node say something to another, in whatever life it is; answers what that says in return.

    Args:
        history: the one it is about; the sender's, unless it is said.
        life, store: whom it is meant for, if not for who is there.
        persist: the receiver's disk is quick.
    """
    speaker, hearer = core_of(transcript, sender), core_of(transcript, receiver)
    target = Target(
        hearer.me.store if store is None else store,
        hearer.me.incarnation if incarnation is None else incarnation,
    )
    about = speaker.cluster_id if cluster_id is None else cluster_id
    under_way = transcript._under_way
    before = len(under_way)
    said_to = Received(Envelope(about, speaker.me, target, body))
    ask(transcript, receiver, said_to, persist=persist)
    answers = [outgoing for _, outgoing in list(under_way)[before:]]
    return [one.envelope.body for one in answers if one.peer == speaker.me.peer]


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
    """What a member of some history says of itself."""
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
