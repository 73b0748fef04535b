"""The conformance kit, which checks a storage backend against the storage contract.

Describe the backend with a `BackendUnderTest`. Then subclass `StorageConformance` to get one pytest
test per rule, or call `check_backend` to get a `ReportCard`. `mosaik storage check` does the same
from the command line.

Each `Rule` belongs to a `Guarantee`. The rules kill processes, inject system call errors, simulate
power failures and corrupt files, always on temporary stores. Those that trace system calls need
Linux and strace.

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
