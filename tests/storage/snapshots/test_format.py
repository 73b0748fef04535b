"""The snapshot file format."""

import random
import struct
from compression import zstd
from pathlib import Path
from typing import Any

import pytest
from blake3 import blake3

from mosaik.errors import CodecError, FrameTooLarge, InvalidSnapshot
from mosaik.machines import Map
from mosaik.primitives.hard_state import SnapshotMetadata
from mosaik.primitives.membership import Configuration, Member, Replica, Role
from mosaik.storage.snapshots import format as snapshot_format
from mosaik.storage.snapshots.format import BLOCK_SIZE, MAX_CHUNK_SIZE, Decoder
from tests.storage.snapshots.support import GROUP, PEER, decode, encode, join_records, split_records

FILE = encode(b"one", b"", b"three")
HEADER, BLOCK, END = split_records(FILE)


@pytest.mark.parametrize(
    "sizes",
    [[], [0], [1, 0, 0, 2], [BLOCK_SIZE - 4], [BLOCK_SIZE - 6, 9], [5, 2 * BLOCK_SIZE + 1, 0]],
    ids=str,
)
def test_chunks_keep_their_boundaries(sizes: list[int]) -> None:
    chunks = [random.Random(size).randbytes(size) for size in sizes]
    assert decode(encode(*chunks), step=70_001) == chunks


@pytest.mark.parametrize("small_piece", [0, 4096])
def test_chunks_survive_a_block_boundary_at_any_byte(
    small_piece: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_format, "_SMALL_PIECE", small_piece)
    chunks = [b"a", b"", b"", b"a longer chunk", b"bc", b""]
    for size in range(1, 45):
        monkeypatch.setattr(snapshot_format, "BLOCK_SIZE", size)
        assert decode(encode(*chunks), step=size) == chunks


def test_decoder_accepts_one_byte_at_a_time() -> None:
    assert decode(FILE, step=1) == [b"one", b"", b"three"]


def test_file_is_compressed() -> None:
    assert len(encode(b"abc" * BLOCK_SIZE)) < 2000


def test_every_flipped_bit_is_rejected() -> None:
    for bit in range(8 * len(FILE)):
        data = bytearray(FILE)
        data[bit // 8] ^= 1 << bit % 8
        with pytest.raises(InvalidSnapshot, match=r"snapshot a\.snap "):
            decode(bytes(data))


def test_every_truncation_is_rejected() -> None:
    for size in range(len(FILE)):
        with pytest.raises(InvalidSnapshot, match=f"is truncated: it ends after {size} bytes"):
            decode(FILE[:size])


def block_of(plain: bytes, *, is_sized: bool = True) -> tuple[bytes, bytes]:
    return b"B", zstd.compress(
        plain, options={zstd.CompressionParameter.content_size_flag: is_sized}
    )


def file_of(plain: bytes, **options: Any) -> bytes:
    end = struct.pack(">Q", len(plain)) + blake3(plain).digest()
    return join_records([HEADER, block_of(plain, **options), (b"E", end)])


INVALID = {
    "other file": (b"SQLite format 3\0", "is not a mosaik snapshot"),
    "too new": (FILE[:8] + b"\0\3" + FILE[10:], "format version 3.*Upgrade mosaik"),
    "corrupt version": (FILE[:8] + b"\0\1" + FILE[10:], "fails its checksum"),
    "trailing byte": (FILE + b"\0", "continues after its last record"),
    "huge record": (FILE[:10] + b"H\xff\xff\xff\xff", "is too long"),
    "no header": (join_records([BLOCK, END]), "out of place"),
    "two headers": (join_records([HEADER, HEADER, BLOCK, END]), "out of place"),
    "bad header": (join_records([(b"H", b"\x01"), BLOCK, END]), "header cannot be decoded"),
    "missing block": (join_records([HEADER, END]), "differ from what was compressed"),
    "other contents": (
        join_records([HEADER, split_records(encode(b"two", b"", b"three"))[1], END]),
        "differ from what was compressed",
    ),
    "truncated frame": (join_records([HEADER, (b"B", BLOCK[1][:-1]), END]), "is corrupt"),
    "two frames": (join_records([HEADER, (b"B", BLOCK[1] * 2), END]), "is corrupt"),
    "huge block": (file_of(bytes(BLOCK_SIZE + 4)), "invalid size"),
    "unsized block": (file_of(bytes(4), is_sized=False), "invalid size"),
    "huge chunk": (file_of(struct.pack(">I", MAX_CHUNK_SIZE + 1)), "a chunk states a size"),
    "unfinished chunk": (file_of(b"\0\0\0\2a"), "differ from what was compressed"),
}


def check(data: bytes) -> bytes:
    """Verify a file as a download does, and return the bytes that would be stored."""
    decoder, checked = Decoder("a.snap", url="", group=GROUP), b""
    decoder.feed(data)
    while decoder.has_record():
        checked += decoder.check()
    decoder.finish()
    return checked


def test_check_returns_every_byte_of_a_valid_file() -> None:
    assert check(FILE) == FILE


@pytest.mark.parametrize("case", INVALID)
def test_invalid_file_is_rejected_with_its_reason(case: str) -> None:
    data, reason = INVALID[case]
    with pytest.raises(InvalidSnapshot, match=reason):
        decode(data)
    with pytest.raises(InvalidSnapshot, match=reason):
        check(data)


def test_encoder_rejects_chunk_that_could_not_be_read_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_format, "MAX_CHUNK_SIZE", 3)
    assert decode(encode(b"abc")) == [b"abc"]
    with pytest.raises(FrameTooLarge, match="smaller chunks"):
        encode(b"abcd")
    mutable: Any = bytearray(1)
    with pytest.raises(CodecError, match="must be bytes, not bytearray"):
        encode(mutable)


def test_golden_snapshot_restores_a_map() -> None:
    """Never regenerate the file: it stands for the snapshots that users already have."""
    decoder = Decoder("golden", url="", group=GROUP)
    decoder.feed((Path(__file__).parent.parent / "golden" / "map-2.snap").read_bytes())
    chunks: list[bytes] = []
    while decoder.has_record():
        chunks += decoder.record()
    ref = decoder.finish()
    assert tuple(ref.last_included) == (2, 40, 0xC0FFEE)
    config = Configuration((Member(Replica(PEER, b"s" * 16, 0), Role.VOTER),))
    assert ref.metadata == SnapshotMetadata(b"cluster", 1000, ((1, config),), 2, 3, 4)
    machine = Map(str, list[int])
    machine.restore(chunks)
    assert list(machine.query(Map.Items()).items()) == [("b", [1, 2]), ("a", [])]
