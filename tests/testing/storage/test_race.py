"""The kit tells a conditional store from one that only claims to be."""

from pathlib import Path

import pytest

from mosaik.testing.storage import BackendUnderTest, RuleOutcome, RuleResult, rules, run_rule
from tests.platforms import needs_linux
from tests.storage.adapter import conditional_stores


def check(name: str, directory: Path) -> RuleResult:
    url = f"python://{directory}/{{name}}?class={conditional_stores.__name__}:{name}"
    (rule,) = [each for each in rules() if each.id == "IDENT-01"]
    return run_rule(rule, BackendUnderTest(url))


@needs_linux("the worker processes of the kit")
@pytest.mark.slow
@pytest.mark.parametrize("name", ["Conditional", "FailsOnConflict"])
def test_race_passes_a_conditional_store_without_a_lock(name: str, tmp_path: Path) -> None:
    result = check(name, tmp_path)
    assert result.outcome is RuleOutcome.PASSED, result.detail


@needs_linux("the worker processes of the kit")
@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("name", "detail"),
    [
        ("ComparesBeforeTransaction", "both succeeded"),
        ("ComparesFirstBatchBeforeTransaction", "both succeeded"),
        ("CopiesBatchBeforeComparing", "both succeeded"),
        ("NeverCompares", "previous_state was an earlier record"),
        ("TrustsFirstBatch", "previous_state was None"),
        ("WritesEntriesBeforeComparing", "after a refused write"),
    ],
)
def test_race_fails_a_store_that_only_claims_it(name: str, detail: str, tmp_path: Path) -> None:
    result = check(name, tmp_path)
    assert result.outcome is RuleOutcome.FAILED
    assert detail in result.detail
