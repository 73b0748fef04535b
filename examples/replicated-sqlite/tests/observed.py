"""The database, with additions that let the tests observe it."""

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from replicated_sqlite import Database, Result, Sql

from mosaik.machines import ApplyContext, copies_state


class Observed(Database):
    """A database that lists its calls in a file, and whose contents mosaik's checks can compare."""

    def __getstate__(self) -> dict[str, Any]:
        return {"dump": list(self.db.iterdump())}

    def note(self, call: str) -> None:
        with self.path.with_suffix(".calls").open("a") as file:
            file.write(f"{call}\n")

    def apply(self, command: Sql, context: ApplyContext) -> Result:
        self.note(f"apply {context.cursor.index}")
        return super().apply(command, context)

    def reset(self) -> None:
        self.note("reset")
        super().reset()

    @copies_state
    def snapshot(self) -> Iterable[bytes]:
        self.note("snapshot")
        return super().snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.note("restore")
        super().restore(chunks)


def for_node() -> Observed:
    """Open NODE.db beside the configuration file NODE.toml of a node of a `Cluster`."""
    if "--config" not in sys.argv:  # The test's process needs only the classes of the results.
        machine = Observed(":memory:")
        machine.db.close()
        machine.reader.close()
        return machine
    return Observed(Path(sys.argv[sys.argv.index("--config") + 1]).with_suffix(".db"))
