"""What makes the wires and disks of real nodes fail when a test wants them to."""

from __future__ import annotations

import socket
from pathlib import Path

from msgspec.structs import replace

from mosaik.errors import ConfigError
from mosaik.testing.faults.switched import (
    MAX_DELAY,
    DiskFaults,
    read_failed_syncs,
    read_faults,
    write_faults,
)

__all__ = ["NodeDisk", "check_source_addresses", "source_address"]


class NodeDisk:
    """What a node's disk is told to do; it holds from the next commit on, also across restarts. A disk may be
    told several things, and does all of them.

    Args:
        data_dir: the node's.
    """

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir

    @property
    def failed_syncs(self) -> int:
        """How many syncs have failed as they were told, so that a test can say that one did."""
        return read_failed_syncs(self._data_dir)

    def fail_sync(self, times: int = 1) -> None:
        """The next commits are written, and their syncs fail. The node acknowledges nothing that was in one,
        and opens its store again; after three in a row its group ends, and so does its process."""
        faults = read_faults(self._data_dir)
        until = max(faults.fail_until, self.failed_syncs) + times
        write_faults(self._data_dir, replace(faults, fail_until=until))

    def fill(self) -> None:
        """Nothing more fits, until `heal`."""
        write_faults(self._data_dir, replace(read_faults(self._data_dir), full=True))

    def slow_down(self, seconds: float) -> None:
        """Each commit takes so much longer, until `heal`.

        Raises:
            ConfigError: nobody waits for more than `LONGEST_DELAY`.
        """
        if not 0 <= seconds <= MAX_DELAY:
            raise ConfigError(f"a commit can take 0 to {MAX_DELAY} s longer, not {seconds}")
        write_faults(self._data_dir, replace(read_faults(self._data_dir), delay=seconds))

    def heal(self) -> None:
        """The disk is well again."""
        write_faults(self._data_dir, DiskFaults())


def source_address(number: int) -> str:
    """Where the node of that number dials from."""
    return f"127.0.1.{number}"


def check_source_addresses(count: int) -> None:
    """Whether so many nodes can each dial from an address of its own.

    Raises:
        ConfigError: they cannot.
    """
    for number in range(1, count + 1):
        with socket.socket() as probe:
            try:
                probe.bind((source_address(number), 0))
            except OSError as error:
                raise ConfigError(
                    f"an instrumented cluster needs the address {source_address(number)}, which this system does "
                    f"not have ({error}); on Linux all of 127.0.0.0/8 is there"
                ) from error
