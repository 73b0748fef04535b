"""A conformance kit for storage backends: rules, a report card, and a pytest class.

See ``docs/how-to/write-a-store.md`` for how to write a backend and try it.
"""

from __future__ import annotations

from mosaik.testing.storage.backend import PEER, BackendUnderTest
from mosaik.testing.storage.builders import make_entries, make_hard_state, make_identity
from mosaik.testing.storage.conformance import StorageConformance
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import NotApplicable, NotVerifiable, RuleViolation
from mosaik.testing.storage.report_card import (
    GuaranteeVerdict,
    ReportCard,
    RuleOutcome,
    RuleResult,
    check_backend,
    run_rule,
)
from mosaik.testing.storage.rule import Guarantee, Rule, rule
from mosaik.testing.storage.rulebook import rules

__all__ = [
    "PEER",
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
    "StorageConformance",
    "check_backend",
    "make_entries",
    "make_hard_state",
    "make_identity",
    "rule",
    "rules",
    "run_rule",
]
