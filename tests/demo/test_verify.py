"""The demo's final checks detect every way of losing a command. Also covers its input records."""

from typing import Any

import pytest

from examples.demo.load import CommandLedger, DemoRecord, generations, library_records
from examples.demo.run import per_node_url
from examples.demo.verify import (
    DemoFindings,
    check_log,
    check_logs_equal,
    check_results,
    check_state,
)
from mosaik.encoding.codec import Codec
from mosaik.errors import ConfigError
from mosaik.machines import Map
from mosaik.primitives.entry import Entry, EntryKind, seal, unseal
from mosaik.primitives.hard_state import LogId
from mosaik.testing import StoredLog

Log = list[Entry[Any]]
codec: Codec[Any] = Codec(Map(str, str).command_type)


def make_log(*commands: tuple[str, str]) -> Log:
    log: Log = []
    payloads = [
        (EntryKind.NOOP, b""),
        *((EntryKind.COMMAND, codec.encode(Map.Insert(*c))) for c in commands),
    ]
    for index, (kind, payload) in enumerate(payloads, 1):
        entry = seal(kind, index, 1, 0, payload, log[-1].checksum if log else 0)
        log.append(unseal(entry.sealed, decode=codec.decode))
    return log


@pytest.fixture
def ledger() -> CommandLedger:
    ledger = CommandLedger()
    ledger.sent = {"a": "1", "b": "2", "c": "3"}
    ledger.acknowledged = {"a": 2, "b": 3}
    ledger.unknown = {"c"}
    return ledger


GOOD = (("a", "1"), ("b", "2"))


@pytest.mark.parametrize("commands", [GOOD, (*GOOD, ("c", "3"))], ids=["not applied", "done"])
def test_checks_accept_unknown_outcome_either_way(
    ledger: CommandLedger, commands: tuple[Any, ...]
) -> None:
    findings = DemoFindings()
    check_state(findings, "n", dict(commands), ledger)
    check_log(findings, "n", make_log(*commands), ledger)
    check_logs_equal(findings, ["n", "m"], [make_log(*commands), make_log(*commands)])
    assert (findings.messages, findings.lost) == ([], set())


WRONG_STATES: list[tuple[dict[str, str], set[str], str]] = [
    ({"a": "1"}, {"b"}, "1 acknowledged commands missing or changed: b"),
    ({"a": "1", "b": "x"}, {"b"}, "1 acknowledged commands missing or changed: b"),
    ({"a": "1", "b": "2", "z": "0"}, set(), "1 values that were never sent: z"),
    ({"a": "1", "b": "2", "c": "x"}, set(), "1 changed values: c"),
]


@pytest.mark.parametrize(("state", "lost", "message"), WRONG_STATES)
def test_check_state_detects_wrong_values(
    ledger: CommandLedger, state: dict[str, str], lost: set[str], message: str
) -> None:
    findings = DemoFindings()
    check_state(findings, "n", state, ledger)
    assert findings.lost == lost
    assert message in findings.messages[0]


def test_check_results_detects_duplicate(ledger: CommandLedger) -> None:
    findings = DemoFindings()
    check_results(findings, ledger)
    assert findings.messages == []
    ledger.duplicates = ["a"]
    check_results(findings, ledger)
    assert (findings.lost, findings.messages) == (
        {"a"},
        ["results: 1 commands that were applied twice: a"],
    )


WRONG_LOGS: list[tuple[tuple[tuple[str, str], ...], set[str], str]] = [
    ((("a", "1"),), {"b"}, "not present exactly once: b"),
    ((*GOOD, ("a", "1")), {"a"}, "not present exactly once: a"),
    ((("b", "2"), ("a", "1")), {"a", "b"}, "at another index: a, b"),
    ((*GOOD, ("c", "3"), ("c", "3")), set(), "unknown outcome present more than once: c"),
    ((*GOOD, ("z", "0")), set(), "commands that were never sent: z"),
]


@pytest.mark.parametrize(("commands", "lost", "message"), WRONG_LOGS)
def test_check_log_detects_wrong_entries(
    ledger: CommandLedger, commands: tuple[Any, ...], lost: set[str], message: str
) -> None:
    findings = DemoFindings()
    check_log(findings, "n", make_log(*commands), ledger)
    assert findings.lost >= lost
    assert any(message in each for each in findings.messages)


@pytest.mark.parametrize("other", [GOOD[:1], (("a", "1"), ("b", "x"))], ids=["shorter", "changed"])
def test_check_logs_equal_detects_difference(other: tuple[Any, ...]) -> None:
    findings = DemoFindings()
    check_logs_equal(findings, ["n", "m"], [make_log(*GOOD), make_log(*other)])
    assert "the logs differ from entry 3 on" in findings.messages[0]


def test_generations_never_repeat_a_key() -> None:
    source = generations([DemoRecord("x", "1"), DemoRecord("y", "2")])
    keys = [record.key for _ in range(3) for record in next(source)]
    assert len(set(keys)) == 6


@pytest.mark.slow
def test_library_records_hold_size_and_digest() -> None:
    records = {record.key: record.value for record in library_records()}
    assert len(records) > 500
    size, digest = records["asyncio/base_events.py"].split()
    assert int(size) > 10_000
    assert len(digest) == 64


@pytest.mark.parametrize(
    ("backend", "each"),
    [
        ("lmdb", "lmdb"),
        ("sqlite:///var/raft.db", "sqlite:///var/raft-{node}.db"),
        ("lmdb:///var/raft?map_size=1GiB", "lmdb:///var/raft-{node}?map_size=1GiB"),
        ("rocksdb:///var/{node}/raft", "rocksdb:///var/{node}/raft"),
    ],
)
def test_per_node_url_adds_node_placeholder(backend: str, each: str) -> None:
    assert per_node_url(backend) == each


def test_per_node_url_refuses_volatile_store() -> None:
    with pytest.raises(ConfigError, match="survives"):
        per_node_url("memory://")


def test_log_checks_skip_only_pruned_entries(ledger: CommandLedger) -> None:
    def pruned(*commands: Any) -> StoredLog:
        _, last, *rest = make_log(*commands)
        return StoredLog(rest, LogId(last.term, last.index, last.checksum))

    findings = DemoFindings()
    check_log(findings, "n", pruned(*GOOD), ledger)
    check_logs_equal(findings, ["n", "m"], [make_log(*GOOD), pruned(*GOOD)])
    assert findings.messages == []
    check_log(findings, "n", pruned(GOOD[0]), ledger)
    check_logs_equal(findings, ["n", "m"], [make_log(*GOOD), pruned(GOOD[0])])
    assert findings.lost == {"b"}
    assert "the logs differ from entry 3" in findings.messages[-1]
