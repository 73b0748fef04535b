"""Runs one conformance rule, or skips it if this machine cannot."""

import pytest

from mosaik.testing.storage import BackendUnderTest, RuleResult, rules, run_rule
from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.harness.strace import require_strace


def skip_without_strace(id_: str) -> None:
    """Skip the test if the rule needs strace and strace is unavailable."""
    if id_.startswith(
        ("POWER", "CREATE", "BATCH-05", "ERR-0", "ERR-1", "KILL-03", "KILL-05", "KILL-06")
    ):
        try:
            require_strace()
        except NotVerifiable as reason:
            pytest.skip(str(reason))


def run(rule: str, backend: BackendUnderTest) -> RuleResult:
    return run_rule(next(each for each in rules() if each.id == rule), backend)
