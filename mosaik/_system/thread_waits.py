"""How often a thread has waited."""

import sys


def thread_waits() -> int:
    """Return how often the calling thread has gone to sleep, or 0 if the system does not tell."""
    if sys.platform == "linux":
        import resource

        return resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    else:
        return 0
