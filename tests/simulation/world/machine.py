"""The state machine of a simulated node."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Any, Final

import msgspec

from mosaik.errors import Rejected
from mosaik.machines import ApplyContext, Map, copies_state
from mosaik.state_machine.protocol.internals import Internals
from tests.simulation.checks.reference_map import REJECTED_KEY
from tests.simulation.checks.results import ContextSummary
from tests.simulation.checks.versions import required_version

__all__ = ["FLAWED_KEY", "LazyMap", "RecordingMap", "VersionedMap"]

#: The key of the commands that raise unless the code is fixed.
FLAWED_KEY: Final = "flawed"


class RecordingMap(Map[str, int]):
    """A map that records the context of every command that it applies.

    The content of the map would not reveal a command that is applied twice or with a wrong timestamp.
    A snapshot holds only a summary of the contexts. If it grew with the log, snapshots would become
    ever rarer.

    Args:
        on_snapshot: Called when a snapshot is started.
        on_restore: Called when a snapshot has been restored.

    Attributes:
        restored: The summary of the contexts in the restored snapshot.
        contexts: The contexts of the commands that were applied after that snapshot.
        migrations: The versions to which the state was migrated.
        fixed_through: The number of the last flawed command that does not raise.
    """

    def __init__(self, on_snapshot: Callable[[], None], on_restore: Callable[[], None]) -> None:
        super().__init__(str, int)
        self.restored = ContextSummary()
        self.contexts: list[ApplyContext] = []
        self.migrations: list[int] = []
        self.fixed_through = 0
        self._on_snapshot: Final = on_snapshot
        self._on_restore: Final = on_restore

    def apply(self, command: Any, context: ApplyContext) -> Any:
        self.contexts.append(context)
        if command.key == REJECTED_KEY:
            raise Rejected(f"token {command.value}")
        if command.key == FLAWED_KEY and command.value > self.fixed_through:
            for key in "abcd":
                super().apply(Map.Insert(key, -1), context)
            raise ZeroDivisionError(f"flaw {command.value}")
        return super().apply(command, context)

    def _mosaik_internals(self) -> Internals:
        """Record no schema. Only a scenario with upgrades does."""

        def schema(version: int) -> dict[str, str]:
            return {}

        return super()._mosaik_internals()._replace(schema=schema)

    def reset(self) -> None:
        self.restored, self.contexts = ContextSummary(), []
        super().reset()

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        self._on_snapshot()
        summary = msgspec.msgpack.encode(self.restored.extended(self.contexts))
        return chain([summary], super().snapshot())

    def restore(self, chunks: Iterable[bytes]) -> None:
        remaining = iter(chunks)
        self.restored = msgspec.msgpack.decode(next(remaining), type=ContextSummary)
        self.contexts = []
        super().restore(remaining)
        self._on_restore()


class LazyMap(RecordingMap):
    """A map whose snapshot reads the live state after its first chunk."""

    def snapshot(self) -> Iterator[bytes]:
        yield b""
        yield from super().snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(islice(chunks, 1, None))


class VersionedMap(RecordingMap):
    """One version of a map whose later versions add commands; see `checks.versions`."""

    def __init__(
        self, version: int, on_snapshot: Callable[[], None], on_restore: Callable[[], None]
    ) -> None:
        super().__init__(on_snapshot, on_restore)
        self._version: Final = version

    @property
    def version(self) -> int:
        return self._version

    def _mosaik_internals(self) -> Internals:
        def schema(version: int) -> Mapping[str, str]:
            return {f"command {number}": "record" for number in range(1, version + 1)}

        return Internals(required_version, schema)

    def migrate(self, version: int) -> None:
        self.migrations.append(version)

    def reset(self) -> None:
        self.migrations = []
        super().reset()

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        return chain([bytes(self.migrations)], super().snapshot())

    def restore(self, chunks: Iterable[bytes]) -> None:
        remaining = iter(chunks)
        self.migrations = list(next(remaining))
        super().restore(remaining)
