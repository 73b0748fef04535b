"""The machines of the runs."""

from datetime import UTC, datetime, timedelta

from mosaik import Machine, command, query


class Ledger(Machine, name="ledger"):
    rows: dict[int, str] = {}

    @command
    def write(self, key: int, value: str | None) -> datetime:
        """Set or delete a row, and return the log time."""
        if value is None:
            self.rows.pop(key, None)
        else:
            self.rows[key] = value
        return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=self.context.time_ms)

    @query
    def read(self) -> dict[int, str]:
        return dict(self.rows)


class Files(Machine, name="files"):
    rows: dict[int, bytes] = {}

    @command
    def put(self, number: int, data: bytes) -> None:
        self.rows[number] = data
