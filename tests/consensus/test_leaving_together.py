"""One process dies at any moment while members leave a group of disks and stores in memory."""

from __future__ import annotations

import random

import pytest

from tests.consensus.rules.helpers import core_of, do, matching
from tests.consensus.transcript import Transcript

#: Seconds that a message takes, and the disk.
HOP = 0.005


def settled(chance: random.Random) -> tuple[Transcript, list[int]]:
    """A group of at most five, of which the first few have disks."""
    disks, memory = chance.choice(((2, 1), (3, 1), (3, 2), (2, 3), (4, 1)))
    transcript, nodes = Transcript(), list(range(1, disks + memory + 1))
    for node in nodes:
        do(transcript, f"node {node}" + " volatile" * (node > disks), "bond all", "run 4")
    leader = next(node for node in nodes if core_of(transcript, node).is_leader)
    do(transcript, f"submit {leader} a", f"transfer {leader} {chance.choice(nodes)}", "run 3")
    return transcript, nodes


def slowly(transcript: Transcript, seconds: float) -> list[str]:
    """What happens while each message and each write takes a moment, so that others may come between."""
    transcript.lines, until = [], transcript.now + seconds
    while transcript.now < until:
        for node in list(transcript.nodes.values()):
            if node.writing is not None:
                transcript._persist(node)
        under_way = list(transcript._under_way)
        transcript._under_way.clear()
        for sender, outgoing in under_way:
            transcript._deliver_one(sender, outgoing)
        transcript.run_until(transcript.now + HOP)
    return [line.strip() for line in transcript.lines]


def play(seed: int) -> None:
    """One or two leave, a disk stays, and somebody dies and starts again a moment later."""
    chance = random.Random(seed)
    transcript, nodes = settled(chance)
    leavers = chance.sample(nodes, chance.choice((1, 2)))
    if not any(
        core_of(transcript, n).parameters.volatile is False for n in nodes if n not in leavers
    ):
        leavers = leavers[:1]
    lines: list[str] = []
    for node in leavers:
        lines += do(transcript, f"leave {node}")
        lines += slowly(transcript, chance.choice((0.0, 0.01, 0.1)))
    lines += slowly(transcript, chance.uniform(0.0, 0.6))
    dies = chance.choice([node for node in nodes if transcript._one(str(node)).up])
    do(transcript, f"crash {dies}")
    lines += slowly(transcript, chance.choice((0.02, 0.3, 2.0)))
    lines += do(transcript, f"start {dies}", "bond all", "run 40")
    assert not [line for line in lines if "cluster lost" in line]
    for node in leavers:
        # Who died has forgotten that it wanted to go.
        assert node == dies or matching(lines, f"n{node} answers: done"), f"n{node} has not left"
    up = [core_of(transcript, node) for node in nodes if transcript._one(str(node)).up]
    (leader,) = [core for core in up if core.is_leader]
    assert leader.configuration.durable
    before = leader.commit_index
    do(transcript, f"submit {leader.me.peer[0]} b", "run 1")  # nodes' ids begin with their numbers
    assert leader.commit_index > before


@pytest.mark.slow
@pytest.mark.parametrize("part", range(4))
def test_whoever_dies_meanwhile_the_group_stays_durable_and_live(part: int) -> None:
    for seed in range(part * 30, part * 30 + 30):
        play(seed)
