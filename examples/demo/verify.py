"""Checks that every node holds each acknowledged command exactly once, and that all logs are equal."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import zip_longest
from math import inf
from typing import Any, Final

from examples.demo.load import CommandLedger
from examples.demo.watchdog import Watchdog
from mosaik.machines import Map
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.position import Cursor
from mosaik.testing.offline import StoredLog
from mosaik.testing.processes.cluster import Cluster
from mosaik.testing.processes.node import ClusterNode
from mosaik.testing.processes.process import RequestFailed

#: Keys listed per finding. The rest are only counted.
_MAX_LISTED: Final = 3


class DemoFindings:
    """The problems detected by the checks."""

    def __init__(self) -> None:
        #: Keys of acknowledged commands that are missing, changed or duplicated on any node.
        self.lost: set[str] = set()
        self.messages: list[str] = []
        #: Keys of commands with an unknown outcome that were applied. They are no problem.
        self.unknown_applied: set[str] = set()

    def add(self, where: str, what: str, keys: Iterable[str], *, lost: bool = False) -> None:
        """Record a problem that affects these keys, unless there are none."""
        affected = sorted(keys)
        if not affected:
            return
        if lost:
            self.lost.update(affected)
        listed = ", ".join(affected[:_MAX_LISTED]) + (", …" if len(affected) > _MAX_LISTED else "")
        self.messages.append(f"{where}: {len(affected)} {what}: {listed}")


async def verify(
    cluster: Cluster, ledger: CommandLedger, watchdog: Watchdog
) -> tuple[DemoFindings, Cursor]:
    """Start the stopped nodes, check their states with linearizable reads, then check the stored logs.

    Return the problems, and the position of the last entry in the longest log.
    """
    findings = DemoFindings()
    check_results(findings, ledger)
    await watchdog.wait_for(cluster.start(timeout=inf))
    last = max(ledger.acknowledged.values(), default=0)
    for node in cluster.nodes:
        state = await watchdog.wait_for(_read_state(node, last))
        check_state(findings, node.name, state, ledger)
    # Kill the nodes: a leader that stops gracefully transfers leadership, which appends to the log.
    await cluster.kill()
    logs = await cluster.read_logs(Map(str, str).command_type)
    for name, log in logs.items():
        check_log(findings, name, log, ledger)
    check_logs_equal(findings, list(logs), list(logs.values()))
    ends = [
        Cursor(log[-1].term, log[-1].index) if log else log.last_pruned.cursor
        for log in logs.values()
    ]
    return findings, max(ends, key=lambda end: end.index)


async def _read_state(node: ClusterNode, index: int) -> Any:
    while True:
        await node.wait_online(timeout=inf)
        await node.wait_applied(index, timeout=inf)
        try:
            return await node.query(Map.Items(), timeout=inf)
        except RequestFailed as error:
            if error.kind not in {"Offline", "QueryOffline"}:  # Slow nodes may lose their leader.
                raise


def check_results(findings: DemoFindings, ledger: CommandLedger) -> None:
    """Check that no command's result showed that it had been applied before."""
    findings.add("results", "commands that were applied twice", ledger.duplicates, lost=True)


def check_state(
    findings: DemoFindings, where: str, state: Mapping[str, str], ledger: CommandLedger
) -> None:
    """Check that a node's state holds every acknowledged command and nothing that was not sent."""
    add = partial(findings.add, f"{where}, strong read")
    wrong = {key for key in ledger.acknowledged if state.get(key) != ledger.sent[key]}
    add("acknowledged commands missing or changed", wrong, lost=True)
    known = ledger.acknowledged.keys() | ledger.unknown
    add("values that were never sent", state.keys() - known)
    changed = {key for key in ledger.unknown & state.keys() if state[key] != ledger.sent[key]}
    add("changed values", changed)
    findings.unknown_applied |= ledger.unknown & state.keys()


def check_log(
    findings: DemoFindings, where: str, log: Sequence[Entry[Any]], ledger: CommandLedger
) -> None:
    """Check a stored log.

    Each acknowledged command must appear exactly once, at the acknowledged index. A command with an
    unknown outcome may appear at most once. A retry under the same sequence number does not count.
    Pruned commands are left to `check_state` and `check_results`.
    """
    commands = [entry for entry in log if entry.kind is EntryKind.COMMAND]
    keys = {entry.index: entry.command.key for entry in commands}
    numbered = {(keys[entry.index], _number(entry)) for entry in commands}
    counts = Counter(key for key, _ in numbered)
    pruned = _pruned_index(log)
    # Each of these may repeat a pruned entry.
    retried = {keys[entry.index] for entry in commands if entry.session}
    add = partial(findings.add, f"{where}, log")
    missing = {
        key
        for key, at in ledger.acknowledged.items()
        if counts[key] != int(at > pruned or key in retried)
    }
    add("acknowledged commands not present exactly once", missing, lost=True)
    moved = {
        key
        for key, at in ledger.acknowledged.items()
        if counts[key] and at > pruned and keys.get(at) != key
    }
    add("acknowledged commands at another index", moved, lost=True)
    duplicated = {key for key in ledger.unknown if counts[key] > 1}
    add("commands with unknown outcome present more than once", duplicated)
    add("commands that were never sent", counts.keys() - ledger.sent.keys())


def _number(entry: Entry[Any]) -> object:
    header = entry.session
    return entry.index if header is None else (header.session, header.sequence)


def _pruned_index(log: Sequence[Entry[Any]]) -> int:
    return log.last_pruned.index if isinstance(log, StoredLog) else 0


def check_logs_equal(
    findings: DemoFindings, names: Sequence[str], logs: Sequence[Sequence[Entry[Any]]]
) -> None:
    """Check that all logs are equal, entry by entry, from the first entry that none has pruned."""
    pruned = max(map(_pruned_index, logs))
    tails = [log[pruned - _pruned_index(log) :] for log in logs]
    for index, entries in enumerate(zip_longest(*tails), pruned + 1):
        if len({entry.sealed if entry else b"" for entry in entries}) > 1:
            detail = ", ".join(
                f"{name}: {entry}" for name, entry in zip(names, entries, strict=True)
            )
            findings.messages.append(f"the logs differ from entry {index} on: {detail}")
            return
