"""What a member's process gets besides its machine: a count of its leased reads, and perhaps a bug."""

import os
from typing import Final

import pytest

from mosaik.consensus.raft import lease
from tests.campaigns.leased_reads import report_leased_reads
from tests.planting import Change, edits

#: The environment variable that names the bug.
VARIABLE: Final = "PLANTED_LEASE_BUG"
BUGS: Final[dict[str, Change]] = {
    "no-commit-limit": edits(lease.limit_commit, "stored < index", "False"),
    "no-wait": edits(lease.limit_commit, "core.lease_now < state.commits_from", "False"),
    "no-expiry": edits(lease.on_granted, "seconds * USABLE", "seconds * 1000"),
}


def set_up() -> None:
    """Change the library for the life of this process."""
    if bug := os.environ[VARIABLE]:
        BUGS[bug].plant(pytest.MonkeyPatch())
    # The log file outlasts a kill.
    report_leased_reads(lambda kind: print(kind, flush=True))


def set_up_beside_others() -> None:
    """Their load and a slow disk make any member a slow holder. Its round would wait a minute for that."""
    set_up()
    pytest.MonkeyPatch().setattr(lease, "WITHHOLD_SECONDS", 2.0)
