"""One run of a `Machine`'s ``on_new_cluster`` and ``migrate`` on the leader.

They may rewrite every row, so they run on a thread, on a fork of the applied state. Queries go on, and
commands wait. Their effects become ``MIGRATION`` entries, which a ``VERSION`` entry ends. A new cluster runs
``on_new_cluster`` without changing its version, so that entry then names the version that it already has.
See also `migration_parts`.
"""

from collections import deque

from mosaik.consensus import Position
from mosaik.machines.machine.evaluation.budget import Budget
from mosaik.machines.machine.evaluation.row_check import RowCheck
from mosaik.machines.machine.evaluation.runner import Runner
from mosaik.machines.machine.replication.migration_parts import encode_part
from mosaik.machines.machine.replication.relied_defaults import find_unrecorded, flags_of
from mosaik.primitives.entry import EntryKind
from mosaik.primitives.machine_spec import machine_spec_codec
from mosaik.primitives.position import Cursor
from mosaik.replica.apply.applier import Applier


class Migration:
    """Runs the migration of a copy of the applied state to a new, encoded `MachineSpec`.

    Once `has_run` is True, either `error` is set, or `entries` has the log entries that remain to
    be appended.
    """

    def __init__(
        self,
        runner: Runner,
        applier: Applier,
        position: Position,
        spec: bytes,
        row_check: RowCheck | None,
    ) -> None:
        self._runner = runner
        self._isolation = applier.isolation
        self._draft = runner.fork()
        self._draft.follows_commands = applier.metadata(b"").first_command > 0
        self._draft.row_check = row_check
        if (relied := runner.relied) is not None:
            flags = flags_of(relied.defaults)
            if find_unrecorded(relied, machine_spec_codec.decode(spec), flags) is False:
                self._draft.usage_flags = flags
        cursor = Cursor(position.term, position.index)
        self._context = applier.context_at(position.time_ms)._replace(cursor=cursor, checksum=0)
        self._spec = spec
        self._budget = Budget()
        self.entries: deque[tuple[EntryKind, bytes]] = deque()
        self.error: BaseException | None = None
        self.has_run = False

    def run(self) -> None:
        """Run `on_new_cluster` and `migrate` as needed. This blocks, and stores any exception in `error`."""
        try:
            spec = machine_spec_codec.decode(self._spec)
            parts = self._isolation.run(
                self._runner.prepare, self._draft, self._context, spec, self._budget
            )
        except BaseException as error:  # noqa: BLE001 - application code may raise anything
            self.error = error
        else:
            for number, part in enumerate(parts):
                self.entries.append((EntryKind.MIGRATION, encode_part(part, is_first=not number)))
            self.entries.append((EntryKind.VERSION, self._spec))
        del self._draft  # Free a large draft on this thread, and not on the event loop.
        self.has_run = True

    def cancel(self) -> None:
        """Make a running migration fail the next time that it reads or writes the state."""
        self._budget.exhaust()
