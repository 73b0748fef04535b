"""The explanation, for the log and the status, of why a node without a log has not bootstrapped yet."""

from collections.abc import Iterator
from typing import NamedTuple

from mosaik._util.text import format_some
from mosaik.consensus import BootstrapProgress
from mosaik.primitives.peer import PeerEntry
from mosaik.protocol.identity.config import GroupConfig
from mosaik.replica.bonds.bond import BondTable
from mosaik.replica.node import HostNode


class Wait(NamedTuple):
    """What a node waits for, as a clause, and what to do about that, as sentences."""

    reason: str
    remedy: str


def describe_wait(
    waiting: BootstrapProgress, config: GroupConfig, node: HostNode, bonds: BondTable
) -> Wait:
    """Say whom the node has met, why that is not enough for a bootstrap, and what to do about it."""
    met = sorted(_name(bond.peer().entry) for bond in bonds)
    facts = [f"this node has met {format_some(met) or 'no other node with its key'}"]
    if waiting.candidates >= waiting.expected:
        remedy = (
            "If this lasts, see the messages of each node: they may not reach each other, or one of them may "
            "be waiting for something else."
        )
    elif waiting.mixed:
        facts.append("durable and in-memory nodes cannot bootstrap together")
        remedy = (
            f"Choose a durable store on at least {waiting.expected} nodes, or memory on all of them, with "
            "[storage] url or with_log_storage."
        )
    else:
        remedy = _remedy(waiting, config)
    if waiting.may_join:
        facts.append("a peer may have a log whose other voters are down")
    if waiting.candidates < waiting.expected:
        facts.insert(0, _count(waiting, config, node))
    return Wait("; ".join([*facts, *_listed_strangers(config, node)]), remedy)


def _count(waiting: BootstrapProgress, config: GroupConfig, node: HostNode) -> str:
    listed = len(node.bootstrap_status().hosts)
    if not waiting.is_own:
        source = "as a peer's settings ask"
    elif config.consensus.bootstrap_expect is not None:
        source = "as bootstrap_expect asks"
    elif listed:
        source = f"which is a majority of this node and the {listed} that it lists"
    else:
        source = "because other nodes may list this node's fixed port"
    return f"{waiting.candidates} of {waiting.expected} nodes are ready to vote, {source}"


def _remedy(waiting: BootstrapProgress, config: GroupConfig) -> str:
    remedy = (
        "Start the other nodes, and check that they have the same key and state machine, valid tickets, and "
        "bootstrap addresses that they can reach. Observers do not count."
    )
    if waiting.is_own and config.consensus.bootstrap_expect is None:
        remedy += (
            " If this node had data, mount its volume. A new group of a single node needs "
            "bootstrap_expect = 1, in [consensus] or ConsensusConfig."
        )
    return remedy


def _listed_strangers(config: GroupConfig, node: HostNode) -> Iterator[str]:
    """Name the nodes at the bootstrap addresses that do not run this group."""
    status = node.bootstrap_status()
    other_key: list[str] = []
    other_group: list[str] = []
    for entry in (signed.entry for signed in node.peers()):
        is_listed = entry.peer in status.peers or not status.hosts.isdisjoint(entry.addresses)
        if is_listed and config.group_id not in entry.groups:
            has_other_key = entry.badges and not node.badges.knows(entry)
            (other_key if has_other_key else other_group).append(_name(entry))
    if other_key:
        yield f"listed nodes with another key: {format_some(sorted(other_key))}"
    if other_group:
        yield f"listed nodes that have not joined this group: {format_some(sorted(other_group))}"


def _name(entry: PeerEntry) -> str:
    return " at ".join([entry.label, *entry.addresses[:1]])
