"""The kit fails each subtly unsafe store with the intended rule, and says what was missing."""

import os
import re
from functools import cache
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from mosaik.primitives.encryption import EncryptionKey
from mosaik.testing.storage import BackendUnderTest, RuleOutcome, RuleResult, rules, run_rule
from mosaik.testing.storage.rulebook import errors, kill, space
from mosaik.testing.storage.worker.client import _servers, start_worker
from tests.testing.storage import unsafe_stores as stores
from tests.testing.storage.running import skip_without_strace
from tests.testing.storage.unsafe_store_rules import CAUGHT_BY

pytestmark = pytest.mark.slow


@cache
def backend(store: type) -> BackendUnderTest:
    """Return a backend that shares one fork server, which takes longer to start than most rules."""
    subject = BackendUnderTest.for_class(store)
    if store is not stores.Journal:
        start_worker(backend(stores.Journal)).close()
        _servers[subject] = _servers[backend(stores.Journal)]
    return subject


needs_copy_file_range = pytest.mark.skipif(
    not hasattr(os, "copy_file_range"), reason="this build of Python lacks os.copy_file_range"
)


def run(store: type, id_: str) -> RuleResult:
    skip_without_strace(id_)
    return run_rule(next(each for each in rules() if each.id == id_), backend(store))


@pytest.mark.campaign
@pytest.mark.parametrize("store", CAUGHT_BY, ids=lambda store: store.__name__)
def test_unsafe_store_fails_intended_rule(
    store: type[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(space, "HANG_TIMEOUT", 0.5)  # The space will not come back.
    monkeypatch.setattr(errors, "_BACKGROUND_TIMEOUT", 0.2)  # Nor will the store notice.
    id_, pattern = CAUGHT_BY[store]
    result = run(store, id_)
    assert result.outcome is RuleOutcome.FAILED, result.detail
    assert re.search(pattern, result.detail), result.detail


@pytest.mark.campaign
@pytest.mark.parametrize(
    ("store", "id_"),
    [
        (stores.SyncsOnThreads, "ERR-01"),
        (stores.ReadsToTheEnd, "POWER-01"),
        (stores.Compacts, "POWER-05"),
        pytest.param(stores.KeepsBackup, "POWER-07", marks=needs_copy_file_range),
        (stores.CompactsLate, "POWER-07"),
        (stores.CompactsLate, "KILL-05"),
        (stores.CompactsLate, "ERR-13"),
        (stores.Journal, "POWER-06"),
        (stores.Journal, "ERR-14"),
        (stores.Journal, "KILL-06"),
        (stores.PublishesByLink, "POWER-01"),
        (stores.PublishesByLink, "POWER-02"),
        (stores.FlushesInBackground, "ERR-10"),
        (stores.SyncsWhileIdle, "ERR-01"),
        (stores.CreatesInPlace, "POWER-03"),
        (stores.SqliteWal, "POWER-01"),
        (stores.SqliteWal, "ERR-01"),
        (stores.SqliteWal, "ERR-11"),
    ],
)
def test_store_that_syncs_passes_power_rule(store: type[Any], id_: str) -> None:
    result = run(store, id_)
    assert result.outcome is RuleOutcome.PASSED, result.detail


def test_power_rule_counts_the_crash_states_in_which_the_store_refuses_to_open():
    result = run(stores.TakesZerosForRecord, "POWER-04")
    assert result.outcome is RuleOutcome.PASSED, result.detail
    assert 0 < result.refusals < result.crash_states
    assert re.search("^power lost .*the record is empty", result.first_refusal)


def test_power_rule_tries_the_state_between_two_renames() -> None:
    result = run(stores.MovesOldFileAway, "POWER-07")
    assert result.outcome is RuleOutcome.FAILED, result.detail
    assert "without rename(packed, log)" in result.detail


def test_store_that_refuses_foreign_commands_passes_node_rule() -> None:
    result = run(stores.ChecksCommands, "NODE-01")
    assert result.outcome is RuleOutcome.PASSED, result.detail


def test_encrypted_store_passes_node_rule(tmp_path: Path) -> None:
    subject = BackendUnderTest.for_class(stores.SqliteWal)
    subject.encryption_key_file = str(tmp_path / "key")
    EncryptionKey.generate().write_file(subject.encryption_key_file)
    result = run_rule(next(each for each in rules() if each.id == "NODE-01"), subject)
    assert result.outcome is RuleOutcome.PASSED, result.detail


@pytest.mark.parametrize(
    ("store", "shape"),
    [
        (stores.TearsState, "changes only the state"),
        (stores.TearsAppend, "only appends"),
        (stores.TearsTruncation, "truncates and appends"),
        (stores.TearsPruning, "only prunes"),
        (stores.TearsPruningWithAppend, "prunes and appends"),
    ],
)
def test_kill_rule_finds_each_torn_shape_without_random_kills(
    store: type[Any], shape: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    skip_without_strace("KILL-03")
    monkeypatch.setattr(kill, "_kill_at_random", Mock())
    result = run(store, "KILL-01")
    assert result.outcome is RuleOutcome.FAILED, result.detail
    assert f"during a commit that {shape}: expected" in result.detail


def test_store_with_files_outside_its_directory_is_not_verified(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    skip_without_strace("POWER")
    monkeypatch.setenv("BLOB_DIR", str(tmp_path))
    rule = next(each for each in rules() if each.id == "POWER-01")
    result = run_rule(rule, BackendUnderTest.for_class(stores.SpillsElsewhere))
    assert result.outcome is RuleOutcome.NOT_VERIFIED, result.detail
    assert f"the store writes to {tmp_path}" in result.detail
