"""The wire format of a connection: its frames, including the `Hello` and the closing frame.

A frame is a 4-byte big-endian length, a 1-byte kind, and the body. The length is checked against a
limit before the body is buffered. The hello has a fixed size, so a peer can send only a few hundred
bytes before it has named its network and protocol.
"""

import os
import struct
from typing import Final, NamedTuple

from mosaik._util.logging import printable
from mosaik.encoding.digest import DIGEST_SIZE
from mosaik.errors import ConfigError, ProtocolViolation
from mosaik.primitives.ids import Digest, PeerId

HEADER: Final = struct.Struct(">IB")

DATA: Final = 0
CLOSE: Final = 1
HELLO: Final = 2

NONCE_SIZE: Final = 32
_MAGIC: Final = b"MSK\x01"
_VERSION: Final = 1
_PROTOCOL_SIZE: Final = 63
_HELLO: Final = struct.Struct(f">4sH{DIGEST_SIZE}s{NONCE_SIZE}sB{_PROTOCOL_SIZE}s")
_CODE: Final = struct.Struct(">I")
_REASON_SIZE: Final = 256

#: Maximum frame size before the hello is complete: a hello or a close frame.
HELLO_LIMIT: Final = max(_HELLO.size, _CODE.size + _REASON_SIZE)


class Hello(NamedTuple):
    """The first frame from each side of a connection, which names the network and the protocol.

    The accepting side replies with the same network and protocol, and its own nonce.
    """

    network: bytes
    nonce: bytes
    protocol: str

    @classmethod
    def fresh(cls, network: bytes, protocol: str) -> Hello:
        """Return a hello with a new random nonce."""
        if not protocol.isascii() or not 0 < len(protocol) <= _PROTOCOL_SIZE:
            raise ConfigError(
                f"{protocol!r} is not a valid protocol name; use 1 to {_PROTOCOL_SIZE} "
                "ASCII characters"
            )
        return cls(network, os.urandom(NONCE_SIZE), protocol)

    def frame(self) -> bytes:
        """Encode the hello as a frame, including the header."""
        name = self.protocol.encode("ascii")
        body = _HELLO.pack(_MAGIC, _VERSION, self.network, self.nonce, len(name), name)
        return HEADER.pack(len(body), HELLO) + body

    @classmethod
    def parse(cls, body: bytes) -> Hello:
        """Parse the body of a hello frame."""
        if len(body) != _HELLO.size or not body.startswith(_MAGIC):
            raise ProtocolViolation("the first frame is not a mosaik hello")
        _, version, network, nonce, length, name = _HELLO.unpack(body)
        if version != _VERSION:
            raise ProtocolViolation(
                f"the peer uses protocol version {version}; this node uses {_VERSION}"
            )
        if not 0 < length <= _PROTOCOL_SIZE or any(name[length:]) or not name.isascii():
            raise ProtocolViolation("the hello has an invalid protocol name")
        return cls(network, nonce, name[:length].decode("ascii"))


def compute_binding(initiator: PeerId, acceptor: PeerId, request: Hello, response: Hello) -> Digest:
    """Return the channel binding of a link: 32 bytes that both ends compute independently.

    Python's `ssl` has no keying material exporter, so the binding is a hash of both hellos and both
    peer ids. The nonces are random and travel inside mutually authenticated TLS, so a man in the
    middle cannot create two links with the same binding.
    """
    name = request.protocol.encode("ascii")
    return Digest.hash(
        b"mosaik link binding 1\0",
        request.nonce,
        response.nonce,
        initiator,
        acceptor,
        request.network,
        len(name).to_bytes(1, "big"),
        name,
    )


def close_body(code: int, reason: str) -> bytes:
    """Encode the code and reason of a close."""
    return _CODE.pack(code) + reason.encode("utf-8", "replace")[:_REASON_SIZE]


def close_frame(code: int, reason: str) -> bytes:
    """Encode a close frame, including the header."""
    body = close_body(code, reason)
    return HEADER.pack(len(body), CLOSE) + body


def parse_close(body: bytes) -> tuple[int, str]:
    """Return the code and reason in the body of a close frame."""
    if not _CODE.size <= len(body) <= _CODE.size + _REASON_SIZE:
        raise ProtocolViolation("a close frame of the wrong size")
    (code,) = _CODE.unpack_from(body)
    text = body[_CODE.size :].decode("utf-8", "replace")
    return code, printable(text)  # It also reaches the application, in the text of an error.
