"""The conformance kit, which checks a storage backend against the storage contract.

Describe the backend with a `BackendUnderTest`. Then subclass `StorageConformance` to get one pytest
test per rule, or call `check_backend` to get a `ReportCard`. `mosaik storage check` does the same
from the command line.

Each `Rule` belongs to a `Guarantee`. The rules kill processes, inject system call errors, simulate
power failures and corrupt files, always on temporary stores. Those that trace system calls need
Linux and strace.

The kit assumes that data is durable once its file is synced, and that a file's name is durable once its
directory is synced. It makes two further assumptions that POSIX does not promise. First, syncing a new file
also persists the name under which the file was created, as on ext4, XFS and Btrfs. Second, the names in one
directory change in order, so a durable rename also persists the earlier changes to the directory that the
file left.

A test goes on after the crash. The store makes another commit, is killed, and must still have everything. The
kit does that after each torn write, after each crash during a compaction or a `rewrite()`, and for every
second other disk state. It also cuts the power a second time while the store recovers.

The kit finds a store's compaction by itself. It writes and prunes up to 64 MiB, and watches for the commit
after which the files lose the most space. It then crashes that commit, and `rewrite()` if the store has it.
`KILL-05` and `ERR-13` kill and fail the same work. A default run tries a sample of the steps, and prefers
those around a rename. `--thorough` tries many more.

A store may sync on a timer: when the kit fails the syncs of a commit, it skips those of a file that has not
changed. A store may also copy files within its directory with `shutil.copyfile`, `sendfile` or
`copy_file_range`.

`SnapshotStoreConformance` is a smaller kit for snapshot stores.
"""

from mosaik.testing.storage.backend import PEER, BackendUnderTest
from mosaik.testing.storage.builders import make_entries, make_hard_state, make_identity
from mosaik.testing.storage.conformance import StorageConformance
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.on_server import BackendInContainer, BackendOnServer
from mosaik.testing.storage.registry import Guarantee, Rule, rule
from mosaik.testing.storage.report_card import (
    GuaranteeVerdict,
    ReportCard,
    RuleOutcome,
    RuleResult,
    check_backend,
    run_rule,
)
from mosaik.testing.storage.rulebook import rules
from mosaik.testing.storage.snapshot_conformance import SnapshotStoreConformance

__all__ = [
    "PEER",
    "BackendInContainer",
    "BackendOnServer",
    "BackendUnderTest",
    "Guarantee",
    "GuaranteeVerdict",
    "NotApplicable",
    "NotVerifiable",
    "ReportCard",
    "Rule",
    "RuleContext",
    "RuleOutcome",
    "RuleResult",
    "RuleViolation",
    "SnapshotStoreConformance",
    "StorageConformance",
    "check_backend",
    "make_entries",
    "make_hard_state",
    "make_identity",
    "rule",
    "rules",
    "run_rule",
]
