"""A process crashes at a random moment while members leave a group of durable and volatile replicas."""

import random

import pytest

from tests.consensus.rules.helpers import core_of, do, matching
from tests.consensus.transcript import Transcript

#: The duration of one message or one write, in seconds.
HOP = 0.005


def stable_group(rng: random.Random) -> tuple[Transcript, list[int]]:
    """Return a stable group of up to five nodes and their numbers. The first nodes are durable."""
    disks, memory = rng.choice(((2, 1), (3, 1), (3, 2), (2, 3), (4, 1)))
    transcript, nodes = Transcript(), list(range(1, disks + memory + 1))
    for node in nodes:
        do(transcript, f"node {node}" + " volatile" * (node > disks), "bond all", "run 4")
    leader = next(node for node in nodes if core_of(transcript, node).is_leader)
    do(transcript, f"submit {leader} a", f"transfer {leader} {rng.choice(nodes)}", "run 3")
    return transcript, nodes


def run_with_delays(transcript: Transcript, seconds: float) -> list[str]:
    """Run with a delay on each message and each write, so that they interleave. Return the output."""
    transcript.lines, until = [], transcript.now + seconds
    while transcript.now < until:
        for node in list(transcript.nodes.values()):
            if node.writing is not None:
                transcript._persist(node)
        in_flight = list(transcript._under_way)
        transcript._under_way.clear()
        for sender, outgoing in in_flight:
            transcript._deliver_one(sender, outgoing)
        transcript.run_until(transcript.now + HOP)
    return [line.strip() for line in transcript.lines]


def play(seed: int) -> None:
    """Let one or two nodes leave while a durable one stays, then crash and restart a random node."""
    rng = random.Random(seed)
    transcript, nodes = stable_group(rng)
    leavers = rng.sample(nodes, rng.choice((1, 2)))
    if not any(
        core_of(transcript, n).parameters.volatile is False for n in nodes if n not in leavers
    ):
        leavers = leavers[:1]
    lines: list[str] = []
    for node in leavers:
        lines += do(transcript, f"leave {node}")
        lines += run_with_delays(transcript, rng.choice((0.0, 0.01, 0.1)))
    lines += run_with_delays(transcript, rng.uniform(0.0, 0.6))
    victim = rng.choice([node for node in nodes if transcript._one(str(node)).up])
    do(transcript, f"crash {victim}")
    lines += run_with_delays(transcript, rng.choice((0.02, 0.3, 2.0)))
    lines += do(transcript, f"start {victim}", "bond all", "run 40")
    assert not [line for line in lines if "cluster lost" in line]
    for node in leavers:
        # A node that crashed has forgotten its leave request.
        assert node == victim or matching(lines, f"n{node} answers: done"), f"n{node} has not left"
    up = [core_of(transcript, node) for node in nodes if transcript._one(str(node)).up]
    (leader,) = [core for core in up if core.is_leader]
    assert leader.configuration.durable
    before = leader.commit_index
    # a peer id starts with the node number
    do(transcript, f"submit {leader.me.peer[0]} b", "run 1")
    assert leader.commit_index > before


@pytest.mark.slow
@pytest.mark.parametrize("part", range(4))
def test_group_stays_durable_and_live_after_crash_during_leave(part: int) -> None:
    for seed in range(part * 30, part * 30 + 30):
        play(seed)
