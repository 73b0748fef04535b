"""The kit catches each mutant backend with the intended rule, and passes correct backends."""

import os
import sys
from functools import cache
from importlib import invalidate_caches
from pathlib import Path

import pytest

from mosaik.testing.storage import (
    BackendUnderTest,
    Guarantee,
    GuaranteeVerdict,
    RuleOutcome,
    RuleResult,
    check_backend,
    rules,
    run_rule,
)
from mosaik.testing.storage.harness import strace
from mosaik.testing.storage.worker.client import _servers, start_worker
from tests.platforms import needs_linux
from tests.testing.storage.framework_rules import FRAMEWORK_RULES
from tests.testing.storage.mutant_rules import ALSO_CAUGHT_BY, CAUGHT_BY, KILLED_SERVER
from tests.testing.storage.running import skip_without_strace

MUTANTS = Path(__file__).parent / "mutants"
CORRECT = "journal"


#: Correct backends that work in an unusual way, and the rules that must accept them.
ALSO_CORRECT = (
    ("needs-disk", "KILL-01"),
    ("syncs-all", "POWER-01"),
    ("syncs-times", "KILL-03"),
    ("writes-at-once", "POWER-01"),
    ("writes-at-once", "POWER-03"),
)


@pytest.fixture(autouse=True)
def installed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the mutants' distribution and its entry points visible to this process and its children."""
    monkeypatch.setattr(sys, "path", [str(MUTANTS), *sys.path])
    invalidate_caches()
    path = os.environ.get("PYTHONPATH")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(MUTANTS), *([path] if path else [])]))


class FakeServer(BackendUnderTest):
    """A simulated server, which keeps its data in a directory that the kit does not know.

    Args:
        killable: Whether `kill_server` is supported.
    """

    def __init__(self, scheme: str, directory: Path, *, killable: bool = True) -> None:
        super().__init__(f"{scheme}://{directory}/{{name}}")
        share_fork_server(self, scheme)
        self.starts = directory / "starts"
        self.starts.touch()
        self.killable = killable

    def kill_server(self) -> bool:
        if self.killable:
            with self.starts.open("ab") as file:
                file.write(b".")
        return self.killable


def share_fork_server(store: BackendUnderTest, scheme: str) -> None:
    """Reuse the correct backend's fork server. Starting one takes longer than catching a mutant."""
    start_worker(backend(CORRECT)).close()
    server = _servers[store] = _servers[backend(CORRECT)]
    server.request("import", scheme)


@cache
def backend(scheme: str) -> BackendUnderTest:
    store = BackendUnderTest(f"{scheme}://{{dir}}/store")
    if scheme != CORRECT:
        share_fork_server(store, scheme)
    return store


def run_by_id(scheme: str, id_: str, seed: int = 0) -> RuleResult:
    each = next(rule for rule in (*rules(), *FRAMEWORK_RULES) if rule.id == id_)
    return run_rule(each, backend(scheme), seed=seed)


def is_caught(result: RuleResult, message: str) -> bool:
    return result.outcome is RuleOutcome.FAILED and message in result.detail


@pytest.mark.slow_variants
@pytest.mark.parametrize("mutant", CAUGHT_BY)
def test_mutant_fails_intended_rule(mutant: str) -> None:
    id_, message = CAUGHT_BY[mutant]
    skip_without_strace(id_)
    result = run_by_id(f"{CORRECT}-{mutant}", id_)
    assert is_caught(result, message), result.detail


@pytest.mark.slow
def test_undeclared_shared_sync_gets_advice_and_does_not_fail() -> None:
    skip_without_strace("BATCH-05")
    result = run_by_id(f"{CORRECT}-denies-sharing", "BATCH-05")
    assert result.outcome is RuleOutcome.NOT_APPLICABLE
    assert "may declare shared-sync" in result.detail


def test_mutant_that_cannot_be_opened_does_not_count_as_caught() -> None:
    """It fails every rule, but not with any of the expected messages."""
    results = [
        run_by_id(f"{CORRECT}-unknown", id_)
        for id_, _ in [CAUGHT_BY["unpaged"], CAUGHT_BY["acks-full"]]
    ]
    assert not any(
        is_caught(result, message) for result in results for _, message in CAUGHT_BY.values()
    )


@pytest.mark.slow
@pytest.mark.parametrize(("mutant", "id_", "message"), ALSO_CAUGHT_BY)
def test_mutant_also_fails_further_rules(mutant: str, id_: str, message: str) -> None:
    skip_without_strace(id_)
    result = run_by_id(f"{CORRECT}-{mutant}", id_)
    assert is_caught(result, message), result.detail


@pytest.mark.slow
@pytest.mark.parametrize("id_", sorted({id_ for id_, _ in CAUGHT_BY.values()}))
def test_correct_backend_passes_rule(id_: str) -> None:
    skip_without_strace(id_)
    result = run_by_id(CORRECT, id_)
    assert result.outcome is RuleOutcome.PASSED, result.detail


@pytest.mark.slow
@pytest.mark.parametrize(("variant", "id_"), ALSO_CORRECT)
def test_unusual_correct_backend_passes_rule(variant: str, id_: str) -> None:
    skip_without_strace(id_)
    if variant == "writes-at-once" and not hasattr(os, "RWF_DSYNC"):
        pytest.skip("this Python was built without os.RWF_DSYNC")
    result = run_by_id(f"{CORRECT}-{variant}", id_)
    assert result.outcome is RuleOutcome.PASSED, result.detail


def run_server_kill_rule(backend: BackendUnderTest) -> RuleResult:
    [each] = [rule for rule in rules() if rule.id == KILLED_SERVER]
    return run_rule(each, backend)


def test_server_that_loses_data_on_kill_fails_rule(tmp_path: Path) -> None:
    result = run_server_kill_rule(FakeServer("served-acks-early", tmp_path))
    assert result.outcome is RuleOutcome.FAILED
    assert "the server was killed after step" in result.detail


def test_correct_server_passes_kill_rule(tmp_path: Path) -> None:
    result = run_server_kill_rule(FakeServer("served", tmp_path))
    assert result.outcome is RuleOutcome.PASSED, result.detail


def test_server_without_kill_hook_is_not_verified(tmp_path: Path) -> None:
    store = FakeServer("served", tmp_path, killable=False)
    assert run_server_kill_rule(store).outcome is RuleOutcome.NOT_VERIFIED
    [rule] = [rule for rule in rules() if rule.id == KILLED_SERVER]
    card = check_backend(store, only=[rule])
    assert card.verdicts[Guarantee.KILL_SAFE] is GuaranteeVerdict.NOT_VERIFIED


def test_server_kill_rule_is_not_applicable_to_local_store() -> None:
    assert run_server_kill_rule(backend(CORRECT)).outcome is RuleOutcome.NOT_APPLICABLE


@pytest.mark.slow_variants
@pytest.mark.parametrize("id_", ["POWER-01", "POWER-03", "KILL-03", "ERR-02"])
def test_backend_that_writes_through_mapping_is_not_verified(id_: str) -> None:
    skip_without_strace("POWER")
    result = run_by_id(f"{CORRECT}-maps", id_)
    assert (result.outcome, "mapping" in result.detail) == (RuleOutcome.NOT_VERIFIED, True), (
        result.detail
    )


@pytest.fixture
def no_strace(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(strace, "_unavailable_reason", lambda: "strace is not installed")


@pytest.mark.slow
@pytest.mark.usefixtures("no_strace")
def test_random_kills_catch_half_commit_without_strace() -> None:
    results = (run_by_id(f"{CORRECT}-half-commits", "KILL-01", seed) for seed in range(2))
    assert any(is_caught(result, "observed a state that matches no step: a:") for result in results)


@pytest.mark.slow
@pytest.mark.usefixtures("no_strace")
def test_kill_safety_is_verified_without_strace() -> None:
    card = check_backend(backend(CORRECT), only=rules(Guarantee.KILL_SAFE))
    assert card.verdicts[Guarantee.KILL_SAFE] is GuaranteeVerdict.VERIFIED
    assert (
        run_by_id(CORRECT, "BATCH-05").outcome is RuleOutcome.NOT_APPLICABLE
    )  # It does not block the verdict.


@pytest.mark.usefixtures("no_strace")
@needs_linux("the power rules")
def test_power_rules_are_not_verified_without_strace() -> None:
    power = [rule for rule in rules(Guarantee.POWER_SAFE) if rule.id.startswith("POWER")]
    assert len(power) >= 4
    assert {run_rule(rule, backend(CORRECT)).outcome for rule in power} == {
        RuleOutcome.NOT_VERIFIED
    }
