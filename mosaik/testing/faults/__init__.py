"""Faults for tests of applications: disks that fail, fill up or are slow, and two stores compared.

Each stands in front of a store of any backend, and is named by its URL: see ``docs/how-to/write-a-store.md``. A
wrapper of your own is a `Wrapper` around a `WrappedEnvironment` that overrides `WrappedEnvironment.write`,
registered as an entry point like any backend.
"""

from __future__ import annotations

from mosaik.testing.faults.disks import (
    FaultyOptions,
    FaultyStore,
    FullOptions,
    FullStore,
    SlowOptions,
    SlowStore,
    faulty,
    full,
    slow,
)
from mosaik.testing.faults.switched import (
    DiskFaults,
    SwitchedOptions,
    SwitchedStore,
    switched,
    write_faults,
)
from mosaik.testing.faults.tee import StoresDiffer, TeeOptions, TeeStore, tee
from mosaik.testing.faults.wrapper import WrappedLog, WrappedStore, Wrapper

__all__ = [
    "DiskFaults",
    "FaultyOptions",
    "FaultyStore",
    "FullOptions",
    "FullStore",
    "SlowOptions",
    "SlowStore",
    "StoresDiffer",
    "SwitchedOptions",
    "SwitchedStore",
    "TeeOptions",
    "TeeStore",
    "WrappedLog",
    "WrappedStore",
    "Wrapper",
    "faulty",
    "full",
    "slow",
    "switched",
    "tee",
    "write_faults",
]
