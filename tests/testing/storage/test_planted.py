"""Each planted framework bug fails the intended rule with the expected message."""

import pytest

from mosaik.testing.storage import (
    BackendUnderTest,
    Guarantee,
    Rule,
    RuleOutcome,
    RuleResult,
    rules,
    run_rule,
)
from mosaik.testing.storage.rulebook import space
from tests.storage.stores import require
from tests.testing.storage import unsafe_store_rules
from tests.testing.storage.framework_rules import FRAMEWORK_RULES
from tests.testing.storage.mutant_rules import ALSO_CAUGHT_BY, CAUGHT_BY, KILLED_SERVER
from tests.testing.storage.planted import BUGS, StorageBug

#: Functional rules run in memory for speed. The others run on LMDB, the fastest durable backend.
MEMORY = BackendUnderTest("memory://{name}")
LMDB = BackendUnderTest("lmdb://{dir}/store")
ROCKSDB = BackendUnderTest("rocksdb://{dir}/store")
#: Functional rules that need files or a memory map, and those whose bugs are in the RocksDB engine.
NEED_LMDB = {"ERR-08", "SPACE-01", "SPACE-03", "SPACE-05"}
NEED_ROCKSDB = {"SPACE-02", "SPACE-04"}
RULES = {rule.id: rule for rule in (*rules(), *FRAMEWORK_RULES)}
#: Rules that need a real server, and are tested with the SQL backends.
SERVERS = {"CORR-04"}


def backend_for(rule: Rule) -> BackendUnderTest:
    if rule.id in NEED_ROCKSDB:
        require("rocksdb")
        return ROCKSDB
    if rule.guarantee is Guarantee.FUNCTIONAL and rule.id not in NEED_LMDB:
        return MEMORY
    require("lmdb")
    return LMDB


def skip_without_root(result: RuleResult) -> None:
    if result.outcome is RuleOutcome.NOT_APPLICABLE and "only root" in result.detail:
        pytest.skip(result.detail)


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_planted_bug_fails_intended_rule(bug: StorageBug, monkeypatch: pytest.MonkeyPatch) -> None:
    rule = RULES[bug.rule]
    backend = backend_for(rule)
    bug.plant(monkeypatch)
    monkeypatch.setattr(space, "HANG_TIMEOUT", 0.5)  # The space will not come back.
    result = run_rule(rule, backend)
    skip_without_root(result)
    assert result.outcome is RuleOutcome.FAILED
    assert bug.message in result.detail


@pytest.mark.slow
@pytest.mark.parametrize(
    "id_", sorted({"IDENT-06", "IDENT-07", "READ-05", *NEED_LMDB, *NEED_ROCKSDB})
)
def test_rule_passes_without_planted_bug(id_: str) -> None:
    """`test_conformance` runs every rule, but might skip these, or not open the same store twice."""
    result = run_rule(RULES[id_], backend_for(RULES[id_]))
    skip_without_root(result)
    assert result.outcome is RuleOutcome.PASSED, result.detail


def test_every_rule_has_a_bug_or_mutant() -> None:
    covered = {bug.rule for bug in BUGS} | {id_ for id_, _ in CAUGHT_BY.values()}
    covered |= {id_ for _, id_, _ in ALSO_CAUGHT_BY} | {KILLED_SERVER}
    covered |= {id_ for id_, _ in unsafe_store_rules.CAUGHT_BY.values()}
    assert RULES.keys() - covered == SERVERS
