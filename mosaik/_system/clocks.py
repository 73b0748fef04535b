"""The clock of read leases.

The event loop's clock will not do. It stops while Linux or macOS is suspended, has steps of 16 ms on
Windows, and is read only once per iteration by uvloop. A lease would seem to outlast each of these.
"""

import sys
import time


def lease_time() -> float:
    """Return monotonic seconds, which include a suspension if the system can count it."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "win32":
        return time.perf_counter()
    else:  # On macOS this one continues during sleep, unlike `time.monotonic`.
        return time.clock_gettime(time.CLOCK_MONOTONIC)
