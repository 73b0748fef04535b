"""The clock that times read leases: the periods in which a member may answer reads without asking the others.

The event loop's clock is not suitable. It stops while Linux or macOS is suspended, has steps of 16 ms on
Windows, and is read only once per iteration by uvloop. In each of these cases, a lease that has expired could
still seem valid.
"""

import sys
import time


def lease_time() -> float:
    """Return a monotonic time in seconds, which keeps advancing during a system suspend if possible."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "win32":
        return time.perf_counter()
    else:  # On macOS this one continues during sleep, unlike `time.monotonic`.
        return time.clock_gettime(time.CLOCK_MONOTONIC)
