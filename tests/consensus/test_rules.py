"""Each rule of the core holds in a scene of its own, and the scene tells when it is broken."""

from __future__ import annotations

import pytest

from tests.consensus.rules import RULES, Bug, Rule
from tests.consensus.simulation import Violation

PLANTED = [(rule, bug) for rule in RULES for bug in rule.bugs]


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.name)
def test_a_rule_holds(rule: Rule) -> None:
    rule.scene()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "bug"), PLANTED, ids=[f"{rule.name}: {bug.name}" for rule, bug in PLANTED]
)
def test_a_planted_bug_is_seen(rule: Rule, bug: Bug) -> None:
    with pytest.MonkeyPatch.context() as patch:
        bug.plant(patch)
        with pytest.raises(AssertionError) as seen:
            rule.scene()
    # A core that merely breaks down has not shown what the rule is there for.
    crashed = isinstance(seen.value, Violation) and " raises " in seen.value.detail
    assert not crashed, str(seen.value)


def test_each_rule_has_a_name_of_its_own_and_a_bug() -> None:
    assert len({rule.name for rule in RULES}) == len(RULES)
    assert all(rule.bugs and rule.sentence for rule in RULES)
