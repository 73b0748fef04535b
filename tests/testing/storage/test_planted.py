"""Each rule of the kit notices each bug that it is there for, and says which."""

from __future__ import annotations

import pytest

from mosaik.testing.storage import BackendUnderTest, Guarantee, Rule, RuleOutcome, rules, run_rule
from tests.storage.stores import require
from tests.testing.storage.planted import BUGS, Bug
from tests.testing.storage.test_mutants import CAUGHT_BY, CAUGHT_TOO, KILLED_SERVER

#: What all stores owe is tried where it takes no time, and the rest where it takes little.
MEMORY = BackendUnderTest("memory://{name}")
LMDB = BackendUnderTest("lmdb://{dir}/store")
RULES = {rule.id: rule for rule in rules()}
#: What only a server can do wrong is tried where there is one.
SERVERS = {"CORR-04"}


def backend(rule: Rule) -> BackendUnderTest:
    if rule.guarantee is Guarantee.FUNCTIONAL and rule.id != "ERR-08":  # which is about maps
        return MEMORY
    require("lmdb")
    return LMDB


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_the_bug_is_found(bug: Bug, monkeypatch: pytest.MonkeyPatch) -> None:
    rule = RULES[bug.rule]
    store = backend(rule)
    bug.plant(monkeypatch)
    result = run_rule(rule, store)
    assert result.outcome is RuleOutcome.FAILED
    assert bug.says in result.detail


@pytest.mark.slow
@pytest.mark.parametrize("id_", sorted({bug.rule for bug in BUGS}))
def test_without_a_bug_none_is_found(id_: str) -> None:
    result = run_rule(RULES[id_], backend(RULES[id_]))
    assert result.outcome is RuleOutcome.PASSED, result.detail


def test_no_rule_finds_nothing() -> None:
    found = {bug.rule for bug in BUGS} | {id_ for id_, _ in CAUGHT_BY.values()}
    found |= {id_ for _, id_, _ in CAUGHT_TOO} | {KILLED_SERVER}
    assert RULES.keys() - found == SERVERS
