"""Disk fault injection and per-node source addresses for an instrumented cluster."""

from __future__ import annotations

import socket
from pathlib import Path

from msgspec.structs import replace

from mosaik.errors import ConfigError
from mosaik.testing.faults.disks import (
    MAX_DELAY,
    DiskFaults,
    read_failed_syncs,
    read_faults,
    write_faults,
)


class NodeDisk:
    """A handle for injecting faults into one node's disk. Get it from `Cluster.disk`.

    A fault takes effect at the node's next commit and persists across restarts. Several faults can
    be active at once.
    """

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir

    @property
    def failed_syncs(self) -> int:
        """The number of injected sync failures so far. Use it to assert that a fault occurred."""
        return read_failed_syncs(self._data_dir)

    def fail_sync(self, times: int = 1) -> None:
        """Make the sync of the next commits fail after their data has been written.

        The node acknowledges nothing from such a commit, and reopens its store. After three
        consecutive failures its group terminates and its process exits.

        Args:
            times: The number of syncs to fail, in addition to any that are still pending.
        """
        faults = read_faults(self._data_dir)
        until = max(faults.fail_until, self.failed_syncs) + times
        write_faults(self._data_dir, replace(faults, fail_until=until))

    def fill(self) -> None:
        """Make every commit fail with `StorageFull` until `heal` is called."""
        write_faults(self._data_dir, replace(read_faults(self._data_dir), full=True))

    def slow_down(self, seconds: float) -> None:
        """Delay every commit until `heal` is called.

        Args:
            seconds: The delay per commit, from 0 to 60.

        Raises:
            ConfigError: The delay is out of range.
        """
        if not 0 <= seconds <= MAX_DELAY:
            raise ConfigError(f"the delay must be from 0 to {MAX_DELAY} s, not {seconds}")
        write_faults(self._data_dir, replace(read_faults(self._data_dir), delay=seconds))

    def heal(self) -> None:
        """Remove all faults, including sync failures that are still pending."""
        write_faults(self._data_dir, DiskFaults())


def source_address(number: int) -> str:
    """Return the loopback address from which node `number` dials. The proxy identifies it by that."""
    return f"127.0.1.{number}"


def check_source_addresses(count: int) -> None:
    """Check that the source addresses of `count` nodes can be bound.

    Raises:
        ConfigError: This system does not have one of the addresses.
    """
    for number in range(1, count + 1):
        with socket.socket() as probe:
            try:
                probe.bind((source_address(number), 0))
            except OSError as error:
                raise ConfigError(
                    f"an instrumented cluster needs the address {source_address(number)}, "
                    f"which cannot be bound ({error}). Add it to the loopback interface, "
                    "or run on Linux, where all of 127.0.0.0/8 is local."
                ) from error
