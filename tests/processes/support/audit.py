"""Two releases of a service with one large table."""

from datetime import datetime
from typing import Annotated

from pydantic import BaseModel

from mosaik import IndexOf, Machine, Rejected, Table, backfill, command, query


class Entry(BaseModel):
    id: int
    tenant: str
    actor: str
    action: str
    at: datetime
    detail: str = ""
    visits: int = 0


class Audit(Machine, name="audit"):
    entries: Table[int, Entry]
    backfills: int = 0

    @command
    def record(self, entry: Entry) -> None:
        if entry.id != len(self.entries):
            raise Rejected(f"the entry {entry.id} is repeated or out of order")
        self.entries[entry.id] = entry

    @command
    def reassign(self, id: int, actor: str) -> bool:
        if id in self.entries:
            self.entries[id].actor = actor
        return id in self.entries

    @command
    def visit_all(self) -> None:
        self.context.start(Audit.visit(), key="visit", then=Audit.finish())

    @backfill(over="entries")
    def visit(self, key: int, row: Entry) -> None:
        row.visits += 1

    @command
    def finish(self) -> None:
        self.backfills += 1

    @query
    def counts(self) -> tuple[int, int]:
        return len(self.entries), self.backfills


class Indexed(Audit):
    by_actor: Annotated[Table[tuple[str, int], int], IndexOf("entries", "actor")]
