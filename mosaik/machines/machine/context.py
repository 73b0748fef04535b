"""`MachineContext`: the log position, log time and caller that a command or a query can see."""

from typing import Any, NamedTuple, NoReturn

from mosaik.errors import ConfigError
from mosaik.machines.machine.declarations.backfills import Backfill
from mosaik.machines.machine.declarations.running import active_runner
from mosaik.machines.machine.views.access import Access
from mosaik.primitives.position import Cursor
from mosaik.state_machine.protocol.calls import Command
from mosaik.state_machine.protocol.context import ApplyContext
from mosaik.state_machine.values.table import Bounds


class MachineContext(NamedTuple):
    """The log position, log time and caller of a running command or query; see `Machine.context`.

    It is an `ApplyContext` without the entry's checksum. That checksum covers the command's
    effects, so it is not known while the command runs.

    Attributes:
        cursor: The term and index of the command's log entry.
        time_ms: The log time of the entry, in Unix milliseconds. It never decreases.
        group: The group's id.
        version: The machine version in force.
        caller: The name in the credential of the client that sent the command or the query. It is
            None only for callers that have the group key: a member, a client with that key, a timer
            and a task.
    """

    cursor: Cursor
    time_ms: int
    group: bytes
    version: int
    caller: str | None

    def start(
        self,
        backfill: Backfill,
        *,
        key: str,
        then: Command[Any] | None = None,
        start: object = None,
        stop: object = None,
        prefix: str | bytes | tuple[Any, ...] | None = None,
        after: object = None,
    ) -> None:
        """Start a `backfill` from a command or from `Machine.migrate`. If the caller raises, none starts.

        A backfill is a timer, so `Machine.cancel` and ``mosaik timer`` work with its key.

        A backfill over a `Table` can be limited to a range of keys, with the bounds of
        `Table.range`. It then reads no other rows.

        Args:
            backfill: A method of this machine and its arguments, such as ``Trail.anonymize(email)``.
            key: A name of up to 1,024 characters, which no timer or running backfill has. To
                restart a running backfill from its first row, cancel it first.
            then: A command that runs once after the last row, in the same way as a timer's command.
            start: The lowest key. A tuple may be shorter than the keys.
            stop: The key before which the range ends.
            prefix: The first characters, bytes or items of the keys.
            after: The key after which the range begins.

        Raises:
            CodecError: A call is not one of this machine.
            ConfigError: No command is running, the key is in use, 1,000 backfills are running, the
                arguments of both calls exceed 64 KiB, or there is a bound and the attribute is a dict.
            TypeError: A bound cannot be compared with the keys.
            AdditionNotInForce: Some member's code lacks the backfill.
        """
        runner = active_runner()
        if runner is None or runner.current.transaction.access.is_query:
            raise ConfigError("context.start() works only in a command or in migrate()")
        runner.start_backfill(backfill, key, then, Bounds(start, stop, prefix, after))


class PackedContext:
    """The `Machine.context` of a command in a bulk import, which shares the log entry of a `Pack`.

    Such a command has no log index of its own. So any use that could reveal the index ends the
    pack, even if the command catches the error. The command then runs again in its own entry, so an
    id that it derives from its index is unique.
    """

    start: Any = MachineContext.start

    def __init__(self, context: ApplyContext, access: Access) -> None:
        _, self.time_ms, self.group, _, self.version, self.caller = context
        self._access = access

    def _end_pack(self, *_arguments: object) -> NoReturn:
        self._access.failure = ConfigError("this command needs a log entry of its own")
        raise self._access.failure

    __getattr__ = __getitem__ = __len__ = __eq__ = __hash__ = __repr__ = __reduce__ = _end_pack
