"""Who counts: replicas, configurations, and the attempts that found a history.

A *peer* is a process's key. A *replica* is one life of one store of one peer, and it is replicas that
vote: a peer that returns with an empty disk is somebody new (see ``docs/membership.md``).
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, NamedTuple

import msgspec

from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.ids import Digest

__all__ = [
    "BootstrapProposal",
    "Configuration",
    "GroupSettings",
    "Member",
    "Replica",
    "Role",
    "configuration_codec",
    "is_successor",
    "next_store_id",
]


def next_store_id(previous: bytes, random: bytes) -> bytes:
    """Return the store id of a replica that deliberately replaces another, as in a reset or a restore.

    A node's first store id is random. Its last 8 bytes then count the replacements, so that the node can tell
    a deliberate one from a store that it finds by accident. Consensus only compares store ids for equality.

    Args:
        previous: the store id that is replaced.
        random: at least 8 random bytes.
    """
    return random[:8] + ((int.from_bytes(previous[8:]) + 1) % (1 << 64)).to_bytes(8)


def is_successor(store: bytes, previous: bytes) -> bool:
    """Return True if up to 65,536 calls of `next_store_id` lead from ``previous`` to ``store``."""
    return 0 < (int.from_bytes(store[8:]) - int.from_bytes(previous[8:])) % (1 << 64) <= 1 << 16


class Replica(NamedTuple):
    """One life of one store of one peer.

    Attributes:
        peer: the peer's id, 32 bytes.
        store: the store's id, 16 bytes; see `next_store_id`.
        life: how often the store was erased lawfully, from 0.
    """

    peer: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    store: Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
    incarnation: Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]

    def __str__(self) -> str:
        return f"{self.peer[:5].hex()}/{self.store[:3].hex()}.{self.incarnation}"


class Role(IntEnum):
    """What a member does in elections and commits. A learner replicates and never counts."""

    LEARNER = 0
    VOTER = 1


class Member(msgspec.Struct, frozen=True, array_like=True):
    """One replica in a configuration.

    Attributes:
        replica: who.
        role: whether it counts.
        observer: it never wants to be a voter.
        volatile: its store does not outlive its process.
        reluctance: multiplies its election timers; 1 is normal, more is later.
        joined: index of the configuration entry that first named it; orders promotions.
    """

    replica: Replica
    role: Role
    observer: bool = False
    volatile: bool = False
    reluctance: int = 1
    joined: int = 0


class GroupSettings(msgspec.Struct, frozen=True, array_like=True):
    """The settings that all members must agree on and that are not part of the group id.

    Attributes:
        max_voters: the leader promotes no learner beyond this number of voters.
        reset_on_state_loss: a volatile group whose majority lost its state starts over instead of blocking.
    """

    max_voters: Annotated[int, msgspec.Meta(ge=1)]
    reset_on_state_loss: bool


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """The members of a history, as one ``CONFIG`` entry of its log names them.

    Attributes:
        members: ordered by peer id.
        volatile: the group was bootstrapped by volatile replicas. No configuration change alters it.
        settings: chosen at bootstrap and carried on by every change. None in a log that an earlier version
            wrote, and after a new cluster was forced; the leader records its own with the next change.
    """

    members: tuple[Member, ...] = ()
    volatile: bool = False
    settings: GroupSettings | None = None

    @property
    def durable(self) -> bool:
        """Whether this is a durable group, in which only durable replicas may become voters.

        An entry written before `volatile` existed decodes with False, so the voters decide as well: such a
        group is durable if any of them is.
        """
        voters = (member for member in self.members if member.role is Role.VOTER)
        return not self.volatile and any(not voter.volatile for voter in voters)

    def find(self, replica: Replica) -> Member | None:
        """The member that is this replica, if it is one."""
        for member in self.members:
            if member.replica == replica:
                return member
        return None

    def of_peer(self, peer: bytes) -> Member | None:
        """The member that belongs to this peer, in whatever life or store."""
        for member in self.members:
            if member.replica.peer == peer:
                return member
        return None

    @property
    def voters(self) -> tuple[Replica, ...]:
        """The replicas that count."""
        return tuple(m.replica for m in self.members if m.role is Role.VOTER)

    @property
    def learners(self) -> tuple[Replica, ...]:
        return tuple(m.replica for m in self.members if m.role is Role.LEARNER)

    @property
    def majority(self) -> int:
        """How many voters decide."""
        return len(self.voters) // 2 + 1

    def with_member(self, member: Member) -> Configuration:
        """This configuration with the member added, or put in the place of the same peer's old one."""
        others = [m for m in self.members if m.replica.peer != member.replica.peer]
        members = tuple(sorted([*others, member], key=lambda m: m.replica))
        return msgspec.structs.replace(self, members=members)

    def without(self, replica: Replica) -> Configuration:
        """This configuration with the replica removed."""
        members = tuple(m for m in self.members if m.replica != replica)
        return msgspec.structs.replace(self, members=members)

    def __str__(self) -> str:
        voters = " ".join(str(replica) for replica in self.voters)
        learners = " ".join(str(replica) for replica in self.learners)
        return f"voters {voters or 'none'}; learners {learners or 'none'}"


#: How a configuration is written into the payload of a ``CONFIG`` entry.
configuration_codec: Codec[Configuration] = Codec(Configuration, limit=1024 * 1024)


class BootstrapProposal(msgspec.Struct, frozen=True, array_like=True):
    """A proposal to found a history.

    Attributes:
        founders: the configuration of entry 1.
        proposer: who proposes, and gets the founders' votes in term 1.
        nonce: 16 random bytes that keep two attempts of equal content apart.
        entry: entry 1, sealed by the proposer.
        history: the id of the history, see `derive_cluster_id`.
    """

    initial_config: Configuration
    proposer: Replica
    nonce: bytes
    entry: bytes
    cluster_id: bytes

    @staticmethod
    def derive_cluster_id(group: bytes, entry: bytes, proposer: Replica, nonce: bytes) -> Digest:
        """The name of the history whose first entry this is: it commits to every founder."""
        tag = b"mosaik-history"
        who = proposer.peer + proposer.store + proposer.incarnation.to_bytes(8, "big")
        return Digest.hash(tag, group, len(entry).to_bytes(8, "big"), entry, who, nonce)
