"""What a member's process gets besides its machine: a count of its leased reads, and perhaps a bug."""

import os
from typing import Final

import pytest

from mosaik.consensus.raft import lease
from mosaik.machines import Map
from tests.planting import Change, edits
from tests.processes.support.leased_reads import report_leased_reads

#: The environment variable that names the bug.
VARIABLE: Final = "PLANTED_LEASE_BUG"
BUGS: Final[dict[str, Change]] = {
    "no-commit-limit": edits(lease.limit_commit, "stored < index", "False"),
    "no-wait": edits(lease.limit_commit, "core.lease_now < state.commits_from", "False"),
    "no-expiry": edits(lease.on_granted, "seconds * USABLE", "seconds * 1000"),
}


def string_map() -> Map[str, str]:
    """Change the library for the life of this process, and return the machine."""
    if bug := os.environ[VARIABLE]:
        BUGS[bug].plant(pytest.MonkeyPatch())
    # The log file outlasts a kill.
    report_leased_reads(lambda kind: print(kind, flush=True))
    return Map(str, str)
