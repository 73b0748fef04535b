"""The messages on the control socket: one request, then a sequence of response frames.

A request is one line of JSON. A frame is ``length (4 bytes) ‖ kind (1 byte) ‖ body``. The response to
``inspect`` is a `NodeReport`. The response to ``backup`` is the node's peer id, then the backup's bytes.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final, Literal

import msgspec

from mosaik.groups.status import GroupReport

#: Maximum size of a request and of a frame's body, in bytes.
MAX_REQUEST: Final = 4096
MAX_FRAME: Final = 1 << 20
FRAME_HEADER: Final = struct.Struct(">IB")


class ControlFrame(IntEnum):
    """The kind of a response frame: a JSON value, backup data, or the end of the response.

    A response ends with ``END`` or with ``ERROR``, whose body is the message.
    """

    VALUE = 1
    DATA = 2
    END = 3
    ERROR = 4


class ControlRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the node's status, or for a backup of its committed entries."""

    op: Literal["inspect", "backup"]


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a running node.

    Attributes:
        peer: The node's peer id, in hex.
        pid: Its process id.
        version: Its mosaik version.
        addresses: The addresses at which it can be dialed.
        group: The status of its group.
    """

    peer: str
    pid: int
    version: str
    addresses: tuple[str, ...]
    group: GroupReport


def encode_frame(kind: ControlFrame, body: bytes = b"") -> bytes:
    """Return the bytes of a frame."""
    return FRAME_HEADER.pack(len(body), kind) + body
