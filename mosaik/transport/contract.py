"""The transport interface: a `Transport` creates a `Link` for each connection between two peers."""

from collections.abc import Callable, Container
from enum import IntEnum
from typing import Final, Protocol

from mosaik.primitives.ids import PeerId

#: Limit: The size of a frame
#: Value: {MAX_FRAME:size}. It is {mosaik.transport.frames.HELLO_LIMIT} bytes before the link's handshake,
#:     and {mosaik.discovery.wire._BATCH + 2 * mosaik.primitives.peer.MAX_ENTRY_SIZE:size} for discovery.
MAX_FRAME: Final = 20 * 1024 * 1024
#: Maximum frame size on an accepted link until `on_frame` is set, in bytes. It bounds the memory
#: that a peer can use before it has been authorized.
MAX_FIRST_FRAME: Final = 256 * 1024


class CloseReason(IntEnum):
    """The reason why a link was closed. The numbers are part of the wire protocol.

    Attributes:
        INVALID_PROTOCOL: The peer does not serve the protocol.
        DIFFERENT_NETWORK: The peer is in another network.
        CANCELLED: The peer gave up the link, for example because it is closing the group.
        UNEXPECTED_CLOSE: The connection was lost, or the peer had an internal error.
        SUCCESS: The link ended normally.
        GRACEFUL_SHUTDOWN: The peer shut down gracefully.
        PROTOCOL_VIOLATION: The peer violated the protocol.
        UNKNOWN_PEER: The node does not know the client's key, but has just started and may yet join its
            group.
        TOO_MANY: There are too many links.
        STREAM_NOT_FOUND: The peer has stopped producing the stream.
        INVALID_HANDSHAKE: The group handshake was malformed.
        NOT_ALLOWED: The peer has no valid ticket.
        GROUP_NOT_FOUND: The peer does not run the group.
        INVALID_PROOF: The proof of the group key was wrong.
        TIMEOUT: The handshake took more than 2 s, or the peer missed too many heartbeats.
        SCHEMA_MISMATCH: The peer's commands of the same machine version differ, or a stream's type does.
        INCOMPATIBLE_VERSION: The two nodes have no protocol version in common, because their releases of
            mosaik are too far apart.
        ALREADY_BONDED: Both sides dialed, and the other link was kept.
    """

    INVALID_PROTOCOL = 100
    DIFFERENT_NETWORK = 101
    CANCELLED = 102
    UNEXPECTED_CLOSE = 103
    SUCCESS = 200
    GRACEFUL_SHUTDOWN = 204
    PROTOCOL_VIOLATION = 400
    UNKNOWN_PEER = 401
    TOO_MANY = 429
    STREAM_NOT_FOUND = 10404
    INVALID_HANDSHAKE = 30400
    NOT_ALLOWED = 30403
    GROUP_NOT_FOUND = 30404
    INVALID_PROOF = 30405
    TIMEOUT = 30408
    SCHEMA_MISMATCH = 30409
    INCOMPATIBLE_VERSION = 30426
    ALREADY_BONDED = 30429


class Link(Protocol):
    """An authenticated, ordered, framed connection with one peer, for one protocol.

    A frame is a whole message of bytes. Frames are delivered by callback on the event loop, which avoids a
    task switch per frame. Set `on_frame` and `on_close` before the first `await` after receiving the link.
    """

    @property
    def remote(self) -> PeerId:
        """The authenticated id of the remote peer."""
        ...

    @property
    def protocol(self) -> str:
        """The name of the protocol that the dialling side requested."""
        ...

    @property
    def initiator(self) -> bool:
        """True if this side dialled."""
        ...

    @property
    def binding(self) -> bytes:
        """The channel binding: 32 bytes that are equal on both sides and unique to this link.

        A proof of identity that includes these bytes cannot be replayed on another link.
        """
        ...

    @property
    def backlog(self) -> int:
        """Bytes passed to `send` that the kernel has not yet accepted."""
        ...

    @property
    def missing_bytes(self) -> int:
        """Bytes still missing from a partly received frame; 0 between frames."""
        ...

    @property
    def closed(self) -> bool:
        """True once either side has closed the link."""
        ...

    @property
    def on_frame(self) -> Callable[[bytes], None]:
        """The callback for each received frame. Frames that arrived before it was set are delivered first."""
        ...

    @on_frame.setter
    def on_frame(self, handler: Callable[[bytes], None]) -> None: ...

    @property
    def on_close(self) -> Callable[[int, str, bool], None]:
        """The callback for the close of the link.

        It is called exactly once, in a later iteration of the event loop and after all frames. Its
        arguments are the close code, the reason, and `died`, which is true if the peer's socket
        closed without a close frame, as it does when the peer's process is killed.
        """
        ...

    @on_close.setter
    def on_close(self, handler: Callable[[int, str, bool], None]) -> None: ...

    def limit_frames(self, size: int, *, once: bool = False) -> None:
        """Close the link if a larger frame arrives, without buffering that frame.

        The default limit is `MAX_FRAME`, or `MAX_FIRST_FRAME` on an accepted link until `on_frame`
        is set.

        Args:
            size: The maximum frame size, in bytes.
            once: Apply the limit only to the next frame. Larger frames may follow it in the same
                read, before the caller could raise the limit.
        """
        ...

    def send(self, frame: bytes) -> None:
        """Queue a frame for sending. Do nothing if the link is closed.

        Raises:
            FrameTooLarge: The frame exceeds `MAX_FRAME`.
        """
        ...

    async def receive(self, timeout: float) -> bytes:
        """Return the next frame, waiting at most `timeout` seconds.

        It is meant for handshakes, and valid only until `on_frame` is set.

        Raises:
            LinkClosed: The link was closed.
            TimeoutError: No frame arrived in time.
        """
        ...

    def close(self, code: int = CloseReason.SUCCESS, reason: str = "") -> None:
        """Close the link and send the code and reason to the peer. Closing twice has no effect."""
        ...


class Transport(Protocol):
    """An endpoint that dials and accepts links."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses at which this node can be dialled. Valid after `start`; they may change."""
        ...

    async def start(self, accept: Callable[[Link], None]) -> None:
        """Start listening, and call `accept` with every authenticated incoming link.

        Raises:
            NetworkError: The address cannot be bound.
        """
        ...

    async def dial(
        self,
        address: str,
        protocol: str,
        *,
        expect: PeerId | None = None,
        avoid: Container[PeerId] = (),
        timeout: float = 5.0,
    ) -> Link:
        """Connect to the node at an address and return the link.

        Args:
            address: An address as given by the remote transport's `addresses`. If a host name
                resolves to several nodes, a random subset is tried in random order.
            protocol: The name of the link's protocol.
            expect: The id that the remote peer must have, or None to accept any peer.
            avoid: Ids of peers to skip.
            timeout: Total seconds for all attempts.

        Raises:
            DialError: No acceptable peer answered in time.
        """
        ...

    async def close(self) -> None:
        """Close every link and stop listening."""
        ...
