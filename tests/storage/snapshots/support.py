"""Snapshots for tests, including files with valid checksums and invalid contents."""

import struct
from collections.abc import AsyncGenerator, AsyncIterable, Iterable
from typing import Final

from blake3 import blake3

from mosaik.primitives.hard_state import LogId, SnapshotMetadata
from mosaik.storage.snapshots.format import MAGIC, VERSION, Decoder, Encoder, Header

GROUP: Final = b"g" * 32
PEER: Final = b"p" * 32
LAST: Final = LogId(2, 40, 0xC0FFEE)
METADATA: Final = SnapshotMetadata(b"cluster", 1000, bootstrapped=2, first_command=3)


async def stream(*blocks: bytes) -> AsyncGenerator[bytes]:
    for block in blocks:
        yield block


async def collect(blocks: AsyncIterable[bytes]) -> list[bytes]:
    return [block async for block in blocks]


def encode(*chunks: bytes) -> bytes:
    encoder = Encoder(Header(GROUP, LAST, METADATA))
    start = encoder.start()
    for chunk in chunks:
        encoder.add(chunk)
    return start + encoder.finish()


def decode(data: bytes, step: int = 1 << 30) -> list[bytes]:
    decoder = Decoder("a.snap", url="memory", group=GROUP)
    chunks: list[bytes] = []
    for at in range(0, len(data), step):
        decoder.feed(data[at : at + step])
        while decoder.has_record():
            chunks += decoder.record()
    decoder.finish()
    return chunks


def split_records(data: bytes) -> list[tuple[bytes, bytes]]:
    """Return the kind and payload of each record, without checking anything."""
    records: list[tuple[bytes, bytes]] = []
    at = len(MAGIC) + 2
    while at + 5 <= len(data):
        kind, length = struct.unpack_from(">cI", data, at)
        records.append((kind, data[at + 5 : at + 5 + length]))
        at += 5 + length + 16
    return records


def join_records(records: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Return a file of these records, with valid checksums."""
    data = MAGIC + struct.pack(">H", VERSION)
    for kind, payload in records:
        data += struct.pack(">cI", kind, len(payload)) + payload
        data += blake3(data).digest(16)
    return data
