"""The public interface of the connections between a group's members."""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SignedPeerEntry
from mosaik.protocol.calls.results import Pending
from mosaik.replica.bonds.wire import MachineInfo
from mosaik.transport.contract import CloseReason


class BondTermination(NamedTuple):
    """How a bond ended.

    Attributes:
        code: The close code, normally a `CloseReason`.
        reason: A description for humans.
        died: True if the peer's socket closed or the peer shut down, so it will not be back at
            once.
        departed: True if the peer's goodbye arrived, and therefore so did all its earlier messages.
        has_left_nothing: True if that goodbye says that the peer has left the group and erased its files.
    """

    code: int
    reason: str
    died: bool
    departed: bool = False
    has_left_nothing: bool = False

    @property
    def is_graceful(self) -> bool:
        """True if either side announced that it is closing the group or shutting down."""
        return self.code == CloseReason.GRACEFUL_SHUTDOWN


class Bond(ABC):
    """An authenticated connection to another member of the group. Get one from `Group.bonds`.

    The group creates and replaces bonds itself. Applications can inspect a bond, wait for its end,
    or close it.

    Attributes:
        remote: The peer's id.
        formed_at: The event loop's time at which the bond was established.
        protocol_version: The version of mosaik's wire protocol that the two ends negotiated.
        machine: What the peer said about its state machine. ``machine.version`` is its code's version.
    """

    remote: PeerId
    formed_at: float
    protocol_version: int
    machine: MachineInfo

    @property
    @abstractmethod
    def id(self) -> Digest:
        """The bond's unique id. It is the same at both ends."""

    @abstractmethod
    def peer(self) -> SignedPeerEntry:
        """Return the peer's newest signed discovery record, with its addresses, tags and tickets."""

    @property
    @abstractmethod
    def backlog(self) -> int:
        """The number of bytes that are queued but not yet passed to the kernel."""

    @property
    @abstractmethod
    def is_terminated(self) -> bool:
        """True once the bond has ended."""

    @abstractmethod
    def terminated(self) -> Pending[BondTermination]:
        """Wait until the bond has ended, and return how it ended."""

    @abstractmethod
    def close(self, reason: str = "closed by the application") -> Pending[BondTermination]:
        """Close this connection. The two members normally connect again shortly afterwards.

        Args:
            reason: A description that is sent to the peer.

        Returns:
            How the bond ended, once it has.
        """


class Bonds(ABC):
    """A live view of this node's connections to the other members of one group.

    It supports ``len()`` and iteration.
    """

    __slots__ = ("refused",)

    refused: Counter[str]
    """The number of bonds that this node has refused or ended, by the name of the close reason.

    For example, ``NOT_ALLOWED`` counts peers without a valid ticket, and ``INVALID_PROOF``
    peers without the key. A link that fails before it names a group of this node counts in
    every group.
    """

    @abstractmethod
    def __len__(self) -> int: ...

    @property
    @abstractmethod
    def is_empty(self) -> bool:
        """True if this node is connected to no other member of the group."""

    @abstractmethod
    def contains_peer(self, peer: bytes) -> bool:
        """Return True if this node is connected to the member whose peer id is ``peer``."""

    @abstractmethod
    def get(self, peer: bytes) -> Bond | None:
        """Return the connection to the member whose peer id is ``peer``, or None."""

    @abstractmethod
    def __iter__(self) -> Iterator[Bond]:
        """Iterate over a snapshot of the bonds, ordered by peer id."""

    @abstractmethod
    def changed(self) -> Pending[int]:
        """Wait until the number of bonds changes, and return the new number.

        Raises:
            GroupTerminated: The group ended first.
        """
