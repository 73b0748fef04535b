"""Equality of log entries."""

from mosaik.primitives.entry import EntryKind, seal


def test_entries_with_equal_bytes_compare_equal() -> None:
    one, same = (seal(EntryKind.COMMAND, 1, 1, 0, b"x", 0) for _ in range(2))
    other = seal(EntryKind.COMMAND, 1, 1, 0, b"y", 0)
    assert one == same
    assert (one != same) is False
    assert one != other
    assert (one == other) is False
