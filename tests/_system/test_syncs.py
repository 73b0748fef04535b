"""Syncs use ``F_FULLFSYNC`` where it exists, and never hide its failure."""

import errno
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from mosaik._system import syncs
from tests.platforms import needs_posix

pytestmark = [
    needs_posix("fcntl"),
    pytest.mark.parametrize("sync", [syncs.sync_file, syncs.sync_data]),
]


@pytest.fixture
def system(monkeypatch: pytest.MonkeyPatch) -> Mock:
    calls = Mock()
    monkeypatch.setattr(syncs, "_FULL_SYNC", 51)
    monkeypatch.setattr("fcntl.fcntl", calls.full)
    monkeypatch.setattr("os.fsync", calls.plain)
    monkeypatch.setattr("os.fdatasync", calls.plain, raising=False)
    return calls


def test_sync_prefers_the_full_sync(system: Mock, sync: Callable[[int], None]) -> None:
    sync(7)
    system.full.assert_called_once_with(7, 51)
    system.plain.assert_not_called()


def test_failed_full_sync_is_raised(system: Mock, sync: Callable[[int], None]) -> None:
    system.full.side_effect = OSError(errno.EIO, "failed")
    with pytest.raises(OSError, match="failed"):
        sync(7)


def test_unsupported_full_sync_falls_back(system: Mock, sync: Callable[[int], None]) -> None:
    system.full.side_effect = OSError(errno.ENOTSUP, "unsupported")
    sync(7)
    system.plain.assert_called_once_with(7)
