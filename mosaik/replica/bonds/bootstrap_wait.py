"""The nodes that a node without a log waits for, and how its log and its status explain that wait."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from mosaik._util.text import format_some
from mosaik.consensus import BootstrapProgress
from mosaik.discovery import BootstrapStatus
from mosaik.primitives.ids import PeerId
from mosaik.primitives.peer import PeerEntry
from mosaik.protocol.identity.config import GroupConfig
from mosaik.replica.bonds.bond import BondTable
from mosaik.replica.node import HostNode


class Wait(NamedTuple):
    """What a node waits for, as a clause, and what to do about that, as sentences."""

    reason: str
    remedy: str


def listed_nodes(status: BootstrapStatus, bonds: BondTable) -> dict[str, PeerId | None]:
    """Return an address of each other node that this node lists, with its peer if it has been reached.

    A member that announces a listed address is the node there, even if only it can open the connection.
    """
    announced = {address: bond.remote for bond in bonds for address in bond.peer().entry.addresses}
    nodes: dict[PeerId | str, tuple[str, PeerId | None]] = {}
    for host in sorted(status.hosts):
        peer = status.host_peers.get(host) or announced.get(host)
        nodes[peer or host] = host, peer
    return dict(nodes.values())


def describe_wait(
    waiting: BootstrapProgress,
    config: GroupConfig,
    node: HostNode,
    bonds: BondTable,
    unlisted: Mapping[str, str],
) -> Wait:
    """Say whom the node has met, why that is not enough for a bootstrap, and what to do about it.

    ``unlisted`` is `BootstrapGuard.unlisted`.
    """
    listed = listed_nodes(node.bootstrap_status(), bonds)
    met = {bytes(bond.remote): _name(bond.peer().entry) for bond in bonds}
    facts = [
        f"this node has met {format_some(sorted(met.values())) or 'no other node with its key'}"
    ]
    if waiting.unanswered:
        facts.insert(0, f"{waiting.unanswered} more of the listed nodes must answer")
        remedy = (
            "Start this group on the listed nodes, with the same key. If it runs on only some of them, set "
            "bootstrap_expect to the number of its voters, in [consensus] or ConsensusConfig. A value below "
            "the number of nodes gives up the protection against a second cluster beside an existing one."
        )
    elif not waiting.candidates and waiting.expected == 1:
        facts.insert(0, "this node keeps its log in memory, so the durable nodes create the group")
        remedy = "See the log or the status of the durable nodes."
    elif waiting.candidates < waiting.expected:
        facts.insert(0, _count(waiting, config))
        if waiting.mixed:
            facts.append("durable and in-memory nodes cannot bootstrap together")
        remedy = _remedy(waiting, config)
    elif waiting.waiting_peers:
        names = sorted(met[peer] for peer in waiting.waiting_peers if peer in met)
        facts.insert(0, f"nodes that are listed by {format_some(names)} have not answered")
        remedy = (
            "See the log or the status of those peers, which name the nodes that they wait for."
        )
    else:
        remedy = (
            "If this lasts, see the messages of each node: they may not reach each other, or one of them may "
            "be waiting for something else."
        )
    if waiting.may_join:
        facts.append("a peer may have a log whose other voters are down")
        remedy = (
            "Start the other nodes that have this group's log. No setting lets this node bootstrap beside "
            "it. If a majority of the voters has lost its data, that peer's status gives the remedy."
        )
    for section, error in unlisted.items():
        facts.insert(
            0, f"it cannot list the {section} to rule out an earlier cluster, because of {error}"
        )
        check = f"Check [{section}] url and its credentials. The node retries, and its log has the error."
        remedy = f"{check} {remedy}" if waiting.lacks_nodes else check
    return Wait("; ".join([*facts, *_absent_nodes(listed, config, node, bonds)]), remedy)


def _count(waiting: BootstrapProgress, config: GroupConfig) -> str:
    if not waiting.is_own:
        source = "as a peer's settings ask"
    elif config.consensus.bootstrap_expect is not None:
        source = "as bootstrap_expect asks"
    else:
        source = "because other nodes may list this node's fixed port"
    return f"{waiting.candidates} of {waiting.expected} nodes are ready to vote, {source}"


def _remedy(waiting: BootstrapProgress, config: GroupConfig) -> str:
    if waiting.mixed:
        return (
            f"Choose a durable store on at least {waiting.expected} nodes, or memory on all of them, with "
            "[storage] url or with_log_storage."
        )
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


def _absent_nodes(
    listed: dict[str, PeerId | None], config: GroupConfig, node: HostNode, bonds: BondTable
) -> Iterator[str]:
    """Name the listed nodes that this group is not connected to, by the cause."""
    causes: dict[str, list[str]] = {}
    for host, peer in listed.items():
        if peer is not None and bonds.contains_peer(peer):
            continue
        signed = node.entry_of(peer) if peer is not None else None
        if signed is None:
            causes.setdefault("that are down or unreachable", []).append(host)
            continue
        entry = signed.entry
        if config.group_id in entry.groups:
            cause = "that have not completed a handshake"
        elif entry.badges and not node.badges.knows(entry):
            cause = "with another key"
        else:
            cause = "that run without this group"
        causes.setdefault(cause, []).append(f"{entry.label} at {host}")
    for cause, names in sorted(causes.items()):
        yield f"listed nodes {cause}: {format_some(names)}"


def _name(entry: PeerEntry) -> str:
    return " at ".join([entry.label, *entry.addresses[:1]])
