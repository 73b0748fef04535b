"""Each rule holds in its scenario, and the scenario fails when the rule is broken."""

import pytest

from tests.consensus.rules import RULES, Bug, Rule
from tests.simulation.core import Violation

PLANTED = [(rule, bug) for rule in RULES for bug in rule.bugs]


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.name)
def test_scenario_passes_on_correct_core(rule: Rule) -> None:
    rule.scenario()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "bug"), PLANTED, ids=[f"{rule.name}: {bug.name}" for rule, bug in PLANTED]
)
def test_scenario_fails_on_planted_bug(rule: Rule, bug: Bug) -> None:
    with pytest.MonkeyPatch.context() as patch:
        bug.plant(patch)
        with pytest.raises(AssertionError) as failure:
            rule.scenario()
    # An exception in the core does not show that the scenario tests the rule.
    crashed = isinstance(failure.value, Violation) and failure.value.__cause__ is not None
    assert not crashed, str(failure.value)


def test_every_rule_has_unique_name_and_a_bug() -> None:
    assert len({rule.name for rule in RULES}) == len(RULES)
    assert all(rule.bugs and rule.sentence for rule in RULES)
