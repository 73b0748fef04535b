"""How often a thread has waited."""

import sys


def thread_waits() -> int:
    """Return the calling thread's number of voluntary context switches. Except on Linux, return 0."""
    if sys.platform == "linux":
        import resource

        return resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    else:
        return 0
