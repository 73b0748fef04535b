"""Capturing a machine's state."""

from __future__ import annotations

import pytest

from mosaik.errors import SnapshotUnavailable
from mosaik.groups.runtime.snapshots.contents import Capture
from mosaik.machines import Counter


def test_capture_of_plain_bytes_is_refused_with_the_remedy() -> None:
    def snapshot(_: object) -> bytes:
        return b"state"

    with pytest.raises(SnapshotUnavailable, match="yield the bytes"):
        Capture(type("Unchunked", (Counter,), {"snapshot": snapshot})(), [])
