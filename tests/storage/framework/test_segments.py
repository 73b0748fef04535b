"""Tests that the last index of a corrupt segment is never underestimated, which would lose entries."""

import pytest

from mosaik.primitives.entry import HEADER_SIZE, Corruption
from mosaik.primitives.run import runs_of
from mosaik.storage.framework.format import segments
from mosaik.storage.framework.format.segments import (
    HEAD_SIZE,
    ReadSegments,
    pack,
    read,
    valid_prefix,
)
from tests.storage.support import entries

COUNT = 8
#: Payload sizes with which one flipped bit in a length makes an entry end on or near a later
#: boundary.
SIZES = [0, 8, 24, 60, 88]


def make_segment(size: int) -> bytes:
    stored = entries(COUNT, size=size)
    [packed] = pack(runs_of(stored))
    return packed.blob


def underestimating_offsets(size: int, *, zeroed: int = 0) -> list[int]:
    """Return the offsets at which a flipped bit, or ``zeroed`` zero bytes, make the segment seem shorter."""
    blob = make_segment(size)
    found: list[int] = []
    for at in range(len(blob)):
        for bit in range(8) if not zeroed else (0,):
            corrupt = bytearray(blob)
            if zeroed:
                corrupt[at : at + zeroed] = bytes(len(corrupt[at : at + zeroed]))
            else:
                corrupt[at] ^= 1 << bit
            valid, max_index = valid_prefix(1, bytes(corrupt))
            if max_index < COUNT and bytes(corrupt) != blob:
                found.append(at)
            assert (
                valid is None or valid.index <= max(0, at - HEAD_SIZE) // (HEADER_SIZE + size) + 1
            )
    return found


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_valid_prefix_never_underestimates_after_bit_flip(size: int) -> None:
    assert underestimating_offsets(size) == []


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", SIZES)
def test_valid_prefix_never_underestimates_after_zeroed_bytes(size: int) -> None:
    assert underestimating_offsets(size, zeroed=16) == []


def test_valid_prefix_is_exact_for_corrupt_payload() -> None:
    """An overestimate would delay the replica needlessly."""
    blob = bytearray(make_segment(60))
    blob[HEAD_SIZE + 3 * 100 + HEADER_SIZE] ^= 1  # The payload of entry 4.
    valid, max_index = valid_prefix(1, bytes(blob))
    assert valid is not None
    assert (valid.index, max_index) == (3, COUNT)
    blob[HEAD_SIZE + 7 * 100 + HEADER_SIZE] ^= 1
    assert valid_prefix(1, bytes(blob))[1] == COUNT


def reader_of(blob: bytes) -> ReadSegments:
    """Return a reader of a log that has only this segment."""

    def found(_first: int, _last: int, _limit: int) -> list[tuple[int, bytes]]:
        return [(1, blob)]

    return found


@pytest.mark.slow_variants
@pytest.mark.parametrize("size", SIZES)
def test_valid_prefix_never_underestimates_truncated_segment(size: int) -> None:
    """The engine stores a value's size in its own structures, which can be corrupted too."""
    blob = make_segment(size)
    for at in range(1, len(blob)):
        valid, max_index = valid_prefix(1, blob[:at])
        assert max_index >= COUNT
        assert max_index > (valid.index if valid is not None else 0)
    with pytest.raises(Corruption, match=r"missing|truncated"):
        list(read(reader_of(blob[: HEAD_SIZE + HEADER_SIZE + size]), 1, COUNT, 1 << 20))


@pytest.mark.parametrize("size", SIZES)
def test_valid_prefix_ignores_bytes_after_segment(size: int) -> None:
    blob = make_segment(size)
    more = entries(COUNT + 1, size=size)[-1].sealed
    valid, max_index = valid_prefix(1, blob + more)
    assert valid is not None
    assert (valid.index, max_index) == (COUNT, COUNT)


def test_planted_bug_that_ignores_segment_head_misses_truncation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without the head, a segment that is truncated on an entry boundary looks complete."""
    blob = make_segment(60)[: HEAD_SIZE + 5 * (HEADER_SIZE + 60)]
    assert valid_prefix(1, blob)[1] == COUNT

    def last_by_length(_first: int, _blob: bytes) -> int:
        return 5

    monkeypatch.setattr(segments, "_last_of", last_by_length)
    valid, max_index = valid_prefix(1, blob)
    assert valid is not None
    assert (valid.index, max_index) == (5, 5)
