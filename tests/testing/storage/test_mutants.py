"""The kit catches what it is there to catch: stores that break one rule each are found out by that rule."""

from __future__ import annotations

import os
import sys
from functools import cache
from importlib import invalidate_caches
from pathlib import Path

import pytest
from hypothesis import Phase, stateful
from hypothesis import settings as Settings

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
from mosaik.testing.storage.errors import NotVerifiable
from mosaik.testing.storage.harness import strace
from mosaik.testing.storage.harness.strace import require_strace
from mosaik.testing.storage.worker.client import _servers, start_worker

MUTANTS = Path(__file__).parent / "mutants"
SOUND = "journal"

#: Which rule is meant to catch which mutant, and what it says then: one that cannot be opened is not caught.
CAUGHT_BY = {
    "accepts-gaps": ("LOG-11", "a batch with a gap should raise InvalidBatch, and was done"),
    "acks-early": (
        "POWER-01",
        "was acknowledged after pwrite64(journal), and no sync of that had completed",
    ),
    "acks-full": (
        "ERR-04",
        "error=ENOSPC:when=2: step 9 should be there, and the store gives: state of step 8",
    ),
    "admits-all": ("IDENT-01", "a process has the store open, and another one was told: opened"),
    "buffers": ("READ-06", "a log lacks the last vote, truncation or other change"),
    "careless": ("ERR-06", "open files: untyped OSError"),
    "cuts-damage": ("CORR-05", "it was refused, and with that byte as it was it gives: refused"),
    "cuts-last": ("LOG-08", "CorruptEntry: entry 1 is damaged: it is missing"),
    "cuts-suspects": ("CORR-02", "opened once it gives suspect of step 32"),
    "denies-sharing": ("BATCH-05", "declare shared-sync"),
    "dies-of-damage": ("CORR-01", "crashed: the process ended with SIGSEGV"),
    "dies-of-holes": ("POWER-04", "crashed: the process ended with SIGSEGV"),
    "falls-back": ("CORR-03", "without store/journal: it gives state of step"),
    "forgets-directory": (
        "POWER-02",
        "a directory above it was not synced since a name in it changed",
    ),
    "forgets-vote": ("KILL-01", "step 2 should be there, and the store gives: state of step 1"),
    "half-commits": ("POWER-03", "was acknowledged, and the store gives: different: a:"),
    "holds-back": ("READ-01", "entries acknowledged in batches of 7, 4 are seen"),
    "keeps-no-mark": ("CORR-01", "it gives: state of step 0"),
    "keeps-tails": ("LOG-13", "the log's record knows no such term there"),
    "marks-ends": ("CORR-06", "step 33 was acknowledged; it gives: state of step 32"),
    "mixes-groups": ("KILL-01", "step 2 should be there, and the store gives: different: a:"),
    "opens-slowly": ("KILL-02", "killed while it opened the store: step 24 should be there"),
    "rewrites-in-place": ("POWER-03", "the store is empty, but its watermark"),
    "serves-unsynced": (
        "KILL-03",
        "the store then gave: state of step 9; after the power failed, too, it gives: state of step 8",
    ),
    "settles-regardless": (
        "ERR-09",
        "and an opening that gave state of step 9, power lost before anything after it",
    ),
    "shares-rows": ("KILL-01", "the log's record knows no such term there"),
    "splits-batches": ("POWER-03", "was acknowledged, and the store gives: refused: CorruptEntry"),
    "swallows-errors": ("ERR-01", "error=EIO:when=2: ack 9"),
    "swallows-writes": (
        "ERR-03",
        "error=EIO:when=2: step 9 should be there, and the store gives: state of step 8",
    ),
    "syncs-as-it-lies": (
        "ERR-02",
        "torn: step 9 should be there, and the store gives: state of step 8",
    ),
    "takes-second-votes": (
        "HARD-03",
        "a batch with a second vote should raise InvalidBatch, and was done",
    ),
    "tidies-quietly": ("ERR-01", "after fsync:error=EIO:when=1: ack 9"),
    "tidies-up": ("FORK-01", "a forked child had ended, and its parent was killed: step 24"),
    "tries-again": ("ERR-01", "error=EIO:when=2: ack 9"),
    "truncates-lazily": (
        "POWER-01",
        "was acknowledged after pwrite64(journal), and no sync of that had completed",
    ),
    "unchecked": ("CORR-01", "was acknowledged; it gives: different: a log from 0 to"),
    "unpaged": ("LOG-04", "with limit=0 a page of"),
}

#: Stores with nothing wrong, by what they do in their own way, and rules that have to see that.
SOUND_TOO = (
    ("needs-disk", "KILL-01"),
    ("syncs-all", "POWER-01"),
    ("syncs-times", "KILL-03"),
    ("writes-at-once", "POWER-01"),
    ("writes-at-once", "POWER-03"),
)

#: What a server's death must not take.
KILLED_SERVER = "KILL-04"

#: Others that have to notice it as well.
CAUGHT_TOO = (
    ("half-commits", "BATCH-05", "of two logs 12"),
    ("half-commits", "KILL-01", "and the store gives: different: a:"),
    ("cuts-last", "MODEL-01", "it is missing"),
    ("cuts-last", "LOG-07", "it is missing"),
    ("shares-rows", "MODEL-02", "the log's record knows no such term there"),
    ("forgets-vote", "MODEL-02", "and the store shows"),
    ("mixes-groups", "GROUP-04", "it is not the entry that was acknowledged"),
    ("swallows-writes", "ERR-05", "a file could not grow: ack"),
    ("careless", "ERR-07", "untyped PermissionError"),
    ("buffers-unsynced", "KILL-05", "and the store gives: state of step 0"),
)


@pytest.fixture(autouse=True)
def installed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The mutants are a distribution with entry points, for this process and those that it starts."""
    monkeypatch.setattr(sys, "path", [str(MUTANTS), *sys.path])
    invalidate_caches()
    path = os.environ.get("PYTHONPATH")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(MUTANTS), *([path] if path else [])]))


@pytest.fixture(autouse=True)
def unshrunk(monkeypatch: pytest.MonkeyPatch) -> None:
    """That there is a sequence is enough; making it short takes a hundred times as long."""
    run = stateful.run_state_machine_as_test

    def first(machine: type[stateful.RuleBasedStateMachine], *, settings: Settings) -> None:
        run(machine, settings=Settings(settings, phases=[Phase.generate]))

    monkeypatch.setattr(stateful, "run_state_machine_as_test", first)


class Server(BackendUnderTest):
    """Stores that a server holds, in a directory that the kit knows nothing of.

    Args:
        killable: the kit is told how to kill it.
    """

    def __init__(self, scheme: str, directory: Path, *, killable: bool = True) -> None:
        super().__init__(f"{scheme}://{directory}/{{name}}")
        share_forks(self, scheme)
        self.starts = directory / "starts"
        self.starts.touch()
        self.killable = killable

    def kill_server(self) -> bool:
        if self.killable:
            with self.starts.open("ab") as file:
                file.write(b".")
        return self.killable


def share_forks(store: BackendUnderTest, scheme: str) -> None:
    """Has the process that forks for the sound store fork for this one, too: to start another for each
    mutant takes longer than to catch it, and they are all of one package."""
    start_worker(backend(SOUND)).close()
    server = _servers[store] = _servers[backend(SOUND)]
    server.request("import", scheme)


@cache
def backend(scheme: str) -> BackendUnderTest:
    store = BackendUnderTest(f"{scheme}://{{dir}}/store")
    if scheme != SOUND:
        share_forks(store, scheme)
    return store


def tried(scheme: str, id_: str, seed: int = 0) -> RuleResult:
    each = next(rule for rule in rules() if rule.id == id_)
    return run_rule(each, backend(scheme), seed=seed)


def requires(id_: str) -> None:
    """Skips what cannot be tried without a tracer."""
    if id_.startswith(("POWER", "BATCH-05", "ERR-0", "KILL-03")):
        try:
            require_strace()
        except NotVerifiable as reason:
            pytest.skip(str(reason))


def caught(result: RuleResult, says: str) -> bool:
    return result.outcome is RuleOutcome.FAILED and says in result.detail


@pytest.mark.slow_variants
@pytest.mark.parametrize("mutant", CAUGHT_BY)
def test_the_mutant_is_caught(mutant: str) -> None:
    id_, says = CAUGHT_BY[mutant]
    requires(id_)
    result = tried(f"{SOUND}-{mutant}", id_)
    assert caught(result, says), result.detail


def test_a_mutant_that_cannot_be_opened_is_not_caught() -> None:
    """It breaks every rule, and for no reason that any of them is there for."""
    found = [
        tried(f"{SOUND}-unknown", id_) for id_, _ in [CAUGHT_BY["unpaged"], CAUGHT_BY["acks-full"]]
    ]
    assert not any(caught(result, says) for result in found for _, says in CAUGHT_BY.values())


@pytest.mark.slow
@pytest.mark.parametrize(("mutant", "id_", "says"), CAUGHT_TOO)
def test_other_rules_catch_it_too(mutant: str, id_: str, says: str) -> None:
    requires(id_)
    # What Hypothesis draws from a seed differs between its versions, and one draw may miss.
    seeds = range(5 if id_.startswith("MODEL") else 1)
    results = (tried(f"{SOUND}-{mutant}", id_, seed) for seed in seeds)
    assert any(caught(result, says) for result in results)


@pytest.mark.slow_variants
@pytest.mark.parametrize("id_", sorted({id_ for id_, _ in CAUGHT_BY.values()}))
def test_the_sound_store_is_not(id_: str) -> None:
    requires(id_)
    result = tried(SOUND, id_)
    assert result.outcome is RuleOutcome.PASSED, result.detail


@pytest.mark.slow
@pytest.mark.parametrize(("way", "id_"), SOUND_TOO)
def test_another_way_to_be_sound_is_none_to_be_broken(way: str, id_: str) -> None:
    requires(id_)
    if way == "writes-at-once" and not hasattr(os, "RWF_DSYNC"):
        pytest.skip("this Python was built for older systems, and cannot write so")
    result = tried(f"{SOUND}-{way}", id_)
    assert result.outcome is RuleOutcome.PASSED, result.detail


def killed(backend: BackendUnderTest) -> RuleResult:
    [each] = [rule for rule in rules() if rule.id == KILLED_SERVER]
    return run_rule(each, backend)


def test_a_server_that_forgets_when_it_is_killed_is_caught(tmp_path: Path) -> None:
    result = killed(Server("served-acks-early", tmp_path))
    assert result.outcome is RuleOutcome.FAILED
    assert "the server was killed after step" in result.detail


def test_a_sound_server_may_be_killed(tmp_path: Path) -> None:
    result = killed(Server("served", tmp_path))
    assert result.outcome is RuleOutcome.PASSED, result.detail


def test_a_server_that_was_never_killed_is_not_attested(tmp_path: Path) -> None:
    store = Server("served", tmp_path, killable=False)
    assert killed(store).outcome is RuleOutcome.NOT_VERIFIED
    [rule] = [rule for rule in rules() if rule.id == KILLED_SERVER]
    card = check_backend(store, only=[rule])
    assert card.verdicts[Guarantee.KILL_SAFE] is GuaranteeVerdict.NOT_VERIFIED


def test_a_store_in_files_has_no_server() -> None:
    assert killed(backend(SOUND)).outcome is RuleOutcome.NOT_APPLICABLE


@pytest.mark.parametrize("id_", ["POWER-01", "POWER-03", "KILL-03", "ERR-02"])
def test_what_cannot_be_seen_is_not_attested(id_: str) -> None:
    requires("POWER")
    result = tried(f"{SOUND}-maps", id_)
    assert (result.outcome, "mapping" in result.detail) == (RuleOutcome.NOT_VERIFIED, True), (
        result.detail
    )


@pytest.fixture
def no_tracer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(strace, "_unavailable_reason", lambda: "strace is not installed")


@pytest.mark.slow
@pytest.mark.usefixtures("no_tracer")
def test_without_a_tracer_half_a_commit_is_met_by_chance() -> None:
    results = (tried(f"{SOUND}-half-commits", "KILL-01", seed) for seed in range(2))
    assert any(caught(result, "and the store gives: different: a:") for result in results)


@pytest.mark.slow
@pytest.mark.usefixtures("no_tracer")
def test_without_a_tracer_a_store_can_still_be_kill_safe() -> None:
    card = check_backend(backend(SOUND), only=rules(Guarantee.KILL_SAFE))
    assert card.verdicts[Guarantee.KILL_SAFE] is GuaranteeVerdict.VERIFIED
    assert (
        tried(SOUND, "BATCH-05").outcome is RuleOutcome.NOT_APPLICABLE
    )  # and stands in no mark's way


@pytest.mark.usefixtures("no_tracer")
def test_without_a_tracer_nothing_about_power_is_attested() -> None:
    power = [rule for rule in rules(Guarantee.POWER_SAFE) if rule.id.startswith("POWER")]
    assert len(power) >= 4
    assert {run_rule(rule, backend(SOUND)).outcome for rule in power} == {RuleOutcome.NOT_VERIFIED}
