"""What a member's process gets besides its machine: a count of its leased reads, and perhaps a bug."""

import os
from math import inf
from typing import Final

import pytest

from mosaik.consensus.raft import lease
from tests.campaigns.leased_reads import report_leased_reads
from tests.planting import Change, replaces

#: The environment variable that names the bug.
VARIABLE: Final = "PLANTED_LEASE_BUG"
_limit_commit: Final = lease.limit_commit
_on_granted: Final = lease.on_granted


def _ignore_holders(core, index):
    is_waiting = core.lease_now < core.leases.commits_from
    return _limit_commit(core, index) if is_waiting else (index, inf)


def _ignore_earlier_terms(core, index):
    core.leases.commits_from = -inf
    return _limit_commit(core, index)


def _hold_for_long(core, read_began_at, seconds, commit_index):
    _on_granted(core, read_began_at, seconds * 1000, commit_index)


BUGS: Final[dict[str, Change]] = {
    "no-commit-limit": replaces(lease.limit_commit, _ignore_holders),
    "no-wait": replaces(lease.limit_commit, _ignore_earlier_terms),
    "no-expiry": replaces(lease.on_granted, _hold_for_long),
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
