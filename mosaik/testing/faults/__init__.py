"""Engine wrappers that inject disk faults.

A wrapper is selected by a prefix on the URL of any store, as in `slow+lmdb:///data?delay=200ms`:

- `faulty+` fails chosen commits (`FaultyOptions`).
- `slow+` delays every commit (`SlowOptions`).
- `full+` runs out of space (`FullOptions`).
- `switched+` injects the faults that another process requests at run time (`DiskFaults`).

To write your own, subclass `WrappedEngine`, override `WrappedEngine.write`, and register a `Wrapper`
for it in the `mosaik.storage` entry-point group.
"""

from mosaik.testing.faults.disks import (
    DiskFaults,
    FaultyOptions,
    FullOptions,
    SlowOptions,
    SwitchedOptions,
    faulty,
    full,
    slow,
    switched,
    write_faults,
)
from mosaik.testing.faults.wrapper import WrappedEngine, Wrapper

__all__ = [
    "DiskFaults",
    "FaultyOptions",
    "FullOptions",
    "SlowOptions",
    "SwitchedOptions",
    "WrappedEngine",
    "Wrapper",
    "faulty",
    "full",
    "slow",
    "switched",
    "write_faults",
]
