"""Check that every acknowledged command is in every replica's log at the reported index."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import combinations
from typing import Any, Final

from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError
from mosaik.primitives.entry import Entry, EntryKind
from mosaik.primitives.session_header import SessionOp
from mosaik.testing.offline import StoredLog
from mosaik.testing.recorder import AcknowledgedCommand

#: The maximum number of missing commands listed per replica.
_MAX_SHOWN: Final = 3
_CODEC: Final = PlainCodec[Any](Any)


class AcknowledgedCommandLost(AssertionError):
    """An acknowledged command is missing from a log, or a different command is at its index.

    Attributes:
        indexes: The indexes of the missing commands, where they are known.
    """

    indexes: frozenset[int] = frozenset()


def assert_nothing_lost(
    acknowledged: Iterable[AcknowledgedCommand], logs: Mapping[str, Sequence[Entry[Any]]]
) -> None:
    """Assert that every log holds each acknowledged command at the index reported to the client.

    A pruned entry cannot be compared with its command, so less is checked for it:

    - The log's snapshot includes that index. `read_log` has verified the snapshot's file.
    - The snapshot ends with an entry of its log, and every other log that reaches the last pruned entry
      has the same checksum there. A checksum covers all earlier entries, so a command that one log
      still holds is confirmed for the logs that have pruned it.

    If every log has pruned a command, nothing here shows that the snapshots contain it. Check the state
    too, or disable snapshots for the test.

    Args:
        acknowledged: The acknowledged commands, usually `Recorder.acknowledged`.
        logs: Each replica's entries by name, from `Cluster.read_logs` or `read_log` with the
            machine's `command_type`. A lagging replica fails the check, so await
            `ClusterNode.wait_applied` before stopping the nodes.

    Raises:
        AcknowledgedCommandLost: A command is missing or was replaced, two commands were
            acknowledged with the same index, or two logs differ at or before the last acknowledged
            index.
        ValueError: `acknowledged` or `logs` is empty.
    """
    commands = list(acknowledged)
    if not commands or not logs:
        raise ValueError("nothing to check: no command was acknowledged, or no log was given")
    problems = list(find_duplicate_indexes(commands))
    lost: set[int] = set()
    for name, log in logs.items():
        missing = _find_missing(commands, log)
        lost.update(each.index for each in missing)
        problems += _describe_missing(name, missing, len(commands), log)
    problems += _find_divergence(logs, max(each.index for each in commands))
    if problems:
        error = AcknowledgedCommandLost("\n".join(problems))
        error.indexes = frozenset(lost)
        raise error


def find_duplicate_indexes(commands: Sequence[AcknowledgedCommand]) -> Iterable[str]:
    """Yield a message for each log index that was acknowledged for two commands.

    That happens only if the log lost the first command.
    """
    seen: dict[int, Any] = {}
    for each in commands:
        if each.index in seen:
            yield (
                f"two commands were acknowledged with index {each.index}: {seen[each.index]} "
                f"and {each.command}"
            )
        seen[each.index] = each.command


def _find_missing(
    commands: Sequence[AcknowledgedCommand], log: Sequence[Entry[Any]]
) -> list[AcknowledgedCommand]:
    by_index = {entry.index: entry for entry in log}
    covered = _last_covered(log)
    return [
        each
        for each in commands
        if each.index > covered and not _has_command(by_index.get(each.index), each.command)
    ]


def _describe_missing(
    name: str, missing: Sequence[AcknowledgedCommand], total: int, log: Sequence[Entry[Any]]
) -> Iterable[str]:
    if missing:
        yield f"{name} lacks {len(missing)} of {total} acknowledged commands, such as"
    for each in missing[:_MAX_SHOWN]:
        entry = next((entry for entry in log if entry.index == each.index), None)
        description = "nothing" if entry is None else _describe(entry)
        yield f"  {each.index}: {each.command}; found: {description}"


def _last_covered(log: Sequence[Entry[Any]]) -> int:
    """Return the last index that is both pruned and included in the log's snapshot, or 0."""
    if not isinstance(log, StoredLog) or log.snapshot is None:
        return 0
    return min(log.last_pruned.index, log.snapshot.last_included.index)


def _has_command(entry: Entry[Any] | None, command: Any) -> bool:
    if entry is None or not _is_command(entry):
        return False
    # Some values do not equal their decoded form: NaN, objects without `__eq__`, or a tuple in a
    # field of type `Any`. Fall back to comparing the canonical encodings.
    stored = entry.command
    if stored == command or _CODEC.encode_canonical(stored) == _CODEC.encode_canonical(command):
        return True
    # After an upgrade, the log is read with the classes of a newer release, which may have more fields.
    with suppress(CodecError):
        encoded = Codec[Any](type(command)).encode(command)
        return bool(Codec[Any](type(stored), strict=True).decode(encoded) == stored)
    return False


def _find_divergence(logs: Mapping[str, Sequence[Entry[Any]]], last: int) -> Iterable[str]:
    """Yield a message for each difference between the logs up to the committed index ``last``.

    Later entries may differ legitimately, because a deposed leader may have written them.
    """
    for name, log in logs.items():
        if isinstance(log, StoredLog) and log.snapshot is not None:
            _, index, checksum = log.snapshot.last_included
            if _checksums(log).get(index) != checksum:
                yield f"the snapshot of {name} does not end with entry {index} of its log"
    for (first, one), (second, other) in combinations(logs.items(), 2):
        if difference := _first_difference(one, other, last):
            yield f"{first} and {second} diverge {difference}"


def _first_difference(one: Sequence[Entry[Any]], other: Sequence[Entry[Any]], last: int) -> str:
    by_index = {entry.index: entry for entry in other}
    for left in one:
        right = by_index.get(left.index)
        if left.index <= last and right is not None and left.sealed != right.sealed:
            return f"at entry {left.index}: {_describe(left)} and {_describe(right)}"
    # This is the first index at which both logs know a checksum. It stands for everything before it.
    pruned = max(_last_covered(one), _last_covered(other))
    checksums = {_checksums(log).get(pruned) for log in (one, other)} - {None}
    return f"at or before the pruned entry {pruned}" if len(checksums) > 1 else ""


def _checksums(log: Sequence[Entry[Any]]) -> dict[int, int]:
    checksums = {entry.index: entry.checksum for entry in log}
    if isinstance(log, StoredLog):
        checksums[log.last_pruned.index] = log.last_pruned.checksum
    return checksums


def _describe(entry: Entry[Any]) -> str:
    return str(entry.command if _is_command(entry) else entry)


def _is_command(entry: Entry[Any]) -> bool:
    """Return True for an application command. An entry that closes a session has the same kind."""
    header = entry.session
    return entry.kind is EntryKind.COMMAND and (header is None or header.op is SessionOp.COMMAND)
