"""``mosaik storage check``: the report card as text and as JSON."""

import json
import re

import pytest

from mosaik.cli import main
from mosaik.cli.storage.check import url_template
from mosaik.errors import ConfigError
from mosaik.testing.faults import DiskFaults
from mosaik.testing.storage import Rule, RuleOutcome, RuleResult, report_card
from mosaik.testing.storage.report_card import NOT_SELECTED
from tests.testing.storage.first_stores import RefusesOneMethod


def test_check_prints_verdict_for_each_guarantee(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["storage", "check", "memory", "--only", "GROUP", "--only", "READ-06"]) == 7
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "memory://{dir}/store · memory"
    assert lines[2].split() == [
        "functional",
        "not",
        "verified",
        "2",
        "passed,",
        *lines[2].split()[5:],
    ]
    assert lines[3].startswith("kill-safe             not claimed   2 failed")
    assert "failed: READ-06 · A clean close immediately after" in "\n".join(lines)
    assert NOT_SELECTED not in "\n".join(lines)


def test_check_prints_report_card_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["storage", "check", "memory", "--only", "LOG-02", "--json"]) == 7
    card = json.loads(capsys.readouterr().out)
    assert (card["passed"], card["unverified"]) == (False, ["functional"])
    assert card["verdicts"]["power-safe"] == "not verified"
    tried = [each for each in card["results"] if each["outcome"] != "not verified"]
    assert [(each["rule"], each["outcome"]) for each in tried] == [("LOG-02", "passed")]


def test_check_exits_with_status_one_on_failed_rule(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A store whose writes always fail cannot pass a rule that appends."""

    def always_full(_: object) -> DiskFaults:
        return DiskFaults(full=True)

    monkeypatch.setattr("mosaik.testing.faults.read_faults", always_full)
    url = "switched+memory://{dir}"
    assert main(["storage", "check", url, "--only", "LOG-02"]) == 1
    out = capsys.readouterr().out
    assert "functional            failed" in out
    assert "failed: LOG-02 · Appended entries" in out
    assert "functional has failed. Fix the store or its settings, or use another database." in out


@pytest.mark.parametrize("method", ["open", "state", "read", "write", "close"])
def test_check_names_step_and_line_if_new_store_raises_an_error_of_mosaik(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    monkeypatch.setattr(RefusesOneMethod, "refused", method)
    name = f"{RefusesOneMethod.__module__}:RefusesOneMethod"
    assert main(["storage", "check", name, "--only", "LOG-02"]) == 1
    expected = r"self-test.*another writer was here.*StorageLocked at .*first_stores.py:\d+"
    assert re.search(expected, capsys.readouterr().err)


def test_check_progress_names_the_rule_that_is_running(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    shown: dict[str, str] = {}

    def run_rule(rule: Rule, *_: object, **__: object) -> RuleResult:
        shown[rule.id] = capsys.readouterr().err
        return RuleResult(rule.id, rule.statement, rule.guarantee, RuleOutcome.PASSED)

    monkeypatch.setattr(report_card, "run_rule", run_rule)
    monkeypatch.setattr("mosaik.cli.output._LINE_INTERVAL", 0)
    main(["storage", "check", "memory", "--only", "LOG-07", "--only", "LOG-02"])
    assert shown["LOG-02"].startswith("checking LOG-02: 0 of 2 rules")
    assert shown["LOG-07"].startswith("checking LOG-07: 1 of 2 rules")


@pytest.mark.parametrize(
    ("name", "remedy"),
    [("stores/journal.py", "as in journal:MyStore"), ("examples.journal:Jornal", "mean Journal?")],
)
def test_check_of_a_misnamed_class_says_what_to_write(
    capsys: pytest.CaptureFixture[str], name: str, remedy: str
) -> None:
    assert main(["storage", "check", name, "--only", "LOG-02"]) != 0
    assert remedy in capsys.readouterr().err


@pytest.mark.parametrize(
    ("url", "template"),
    [
        ("lmdb", "lmdb://{dir}/store"),
        ("lmdb://{dir}/raft?map_size=1GiB", "lmdb://{dir}/raft?map_size=1GiB"),
        ("postgresql://host/db?store={name}", "postgresql://host/db?store={name}"),
    ],
)
def test_url_template_contains_placeholder(url: str, template: str) -> None:
    assert url_template(url) == template


@pytest.mark.parametrize("url", ["sqlite:///var/lib/raft.db", "postgresql://host/db"])
def test_url_template_refuses_specific_store(url: str) -> None:
    with pytest.raises(ConfigError, match=r"names a specific store.*write \{dir\}"):
        url_template(url)


def test_check_never_prints_password(capsys: pytest.CaptureFixture[str]) -> None:
    url = "memory://me:se{cr@et@{name}.example"
    assert main(["storage", "check", url, "--only", "LOG-02"]) == 7
    assert "memory://***@{name}.example" in (out := capsys.readouterr().out)
    assert "et@" not in out
    with pytest.raises(ConfigError) as caught:
        url_template("postgresql://me:secret@host/db")
    assert "secret" not in str(caught.value)


def test_check_exits_with_status_seven_on_unverified_claim_unless_waived(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_rule(rule: Rule, *_: object, **__: object) -> RuleResult:
        if rule.id.startswith("POWER"):
            return RuleResult(rule.id, "", rule.guarantee, RuleOutcome.NOT_VERIFIED, "no tracer")
        return RuleResult(rule.id, "", rule.guarantee, RuleOutcome.PASSED)

    monkeypatch.setattr(report_card, "run_rule", run_rule)
    command = ["storage", "check", "sqlite"]
    assert main(command) == 7
    assert "pass --waive power-safe" in capsys.readouterr().out
    assert main([*command, "--waive", "kill-safe"]) == 7
    assert main([*command, "--waive", "power-safe"]) == 0
    assert main([*command, "--waive", "power"]) == 1
    assert "unknown guarantee power; " in capsys.readouterr().err


def test_quick_check_runs_some_rules_and_verifies_nothing(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_rule(rule: Rule, *_: object, **__: object) -> RuleResult:
        return RuleResult(rule.id, "", rule.guarantee, RuleOutcome.PASSED)

    monkeypatch.setattr(report_card, "run_rule", run_rule)
    assert main(["storage", "check", "sqlite", "--quick"]) == 7
    out = capsys.readouterr().out
    assert "power-safe            not verified  3 passed, " in out
    assert "  verified" not in out
    assert "Run all rules to verify them." in out
    assert " rules\n  BATCH-05, " in out
    assert "POWER-03" in out
    assert "POWER-02" not in out


def test_check_exits_with_zero_and_advice_on_missing_claim(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_rule(rule: Rule, *_: object, **__: object) -> RuleResult:
        return RuleResult(rule.id, "", rule.guarantee, RuleOutcome.PASSED)

    monkeypatch.setattr(report_card, "run_rule", run_rule)
    assert main(["storage", "check", "memory"]) == 0
    assert "every kill-safe rule, so it may declare" in capsys.readouterr().out


@pytest.mark.parametrize(("backend", "has_passed"), [("memory", True), ("sqlite", False)])
def test_check_with_failed_rules_ends_with_a_pass_only_if_their_guarantee_is_not_declared(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    backend: str,
    has_passed: bool,
) -> None:
    def run_rule(rule: Rule, *_: object, **__: object) -> RuleResult:
        outcome = RuleOutcome.FAILED if rule.id == "POWER-01" else RuleOutcome.PASSED
        return RuleResult(rule.id, "", rule.guarantee, outcome)

    monkeypatch.setattr(report_card, "run_rule", run_rule)
    assert main(["storage", "check", backend]) == (0 if has_passed else 1)
    out = capsys.readouterr().out
    assert ("power-safe is not declared, so its failed rules need no action." in out) is has_passed
    assert out.endswith("The store has passed.\n") is has_passed
    assert ("does not test what a store does on a timer" in out) is has_passed
    assert ("Start with POWER-01: write() returns before its data" in out) is not has_passed


def card_with(capsys, monkeypatch, changes):
    """Return the lines of a card on which every rule passes, but for these fields by rule id."""

    def run_rule(rule, *_, **__):
        fields = {"outcome": RuleOutcome.PASSED} | changes.get(rule.id, {})
        return RuleResult(rule.id, "", rule.guarantee, **fields)

    monkeypatch.setattr(report_card, "run_rule", run_rule)
    main(["storage", "check", "sqlite"])
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(
    ("details", "diagnosis"),
    [
        (
            {"KILL-01": "lost", "POWER-01": "unsynced", "POWER-03": "lost"},
            "Start with POWER-01: write() returns before its data is synced.",
        ),
        (
            {
                "POWER-02": "step 1\nMissing: fsync of the directory {dir}",
                "POWER-03": "lost\nMissing: fsync of the file {dir}/a, fsync of the directory {dir}",
            },
            "Start with POWER-02: one cause fails 2 rules. The store omits the fsync of the directory {dir}.",
        ),
        (
            {
                "LOG-02": "another\n  at /my.py:3 in read",
                "LOG-05": "too large\n  at /my.py:7 in write",
                "POWER-05": "step 3: too large (ValueError at /my.py:7)",
            },
            "Start with LOG-05: one cause fails 2 rules. The store raises an error or hangs at /my.py:7.",
        ),
        (
            {"LOG-02": "no entry", "LOG-05": "no entry"},
            "Start with LOG-02: one cause fails 2 rules. no entry The rules are LOG-02, LOG-05.",
        ),
        ({"LOG-02": "one", "LOG-05": "another"}, "functional failed"),
    ],
)
def test_card_leads_with_the_cause_of_several_failures(capsys, monkeypatch, details, diagnosis):
    failed = {id_: {"outcome": RuleOutcome.FAILED, "detail": it} for id_, it in details.items()}
    lines = card_with(capsys, monkeypatch, failed)
    assert " ".join(" ".join(lines[2:]).split()).startswith(diagnosis)


def test_card_does_not_say_verified_if_the_store_refused_to_open(capsys, monkeypatch):
    refused = {"crash_states": 30, "refusals": 12, "first_refusal": "the record is empty"}
    lines = card_with(capsys, monkeypatch, {"POWER-04": refused})
    assert re.fullmatch("power-safe +with refusals .*tested, refused to open in 12", lines[4])
    assert "  the record is empty" in lines
    assert "The store has passed, but refused to open in 12 crash states." in lines


def test_check_prints_shared_reason_once(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_rule(rule: Rule, *_: object, **__: object) -> RuleResult:
        outcome = RuleOutcome.NOT_VERIFIED if "POWER" in rule.id else RuleOutcome.NOT_APPLICABLE
        return RuleResult(rule.id, "", rule.guarantee, outcome, "no tracer")

    monkeypatch.setattr(report_card, "run_rule", run_rule)
    main(["storage", "check", "memory"])
    out = capsys.readouterr().out
    assert out.count("no tracer") == 1
    assert "not verified: POWER-01, POWER-02" in out


@pytest.mark.parametrize(
    ("options", "message"),
    [([], "pass --server or --postgres"), (["--postgres", "--server", "x"], "only one of them")],
)
def test_check_of_url_with_port_needs_exactly_one_server(
    capsys: pytest.CaptureFixture[str], options: list[str], message: str
) -> None:
    assert main(["storage", "check", "postgresql://{host}:{port}/db?store={name}", *options]) == 1
    assert message in capsys.readouterr().err


def test_check_refuses_unknown_rule(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["storage", "check", "memory", "--only", "LOX"]) == 1
    assert "unknown rule LOX; " in capsys.readouterr().err
