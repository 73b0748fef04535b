"""Stores for the tests of ``mosaik storage bench``."""

import signal
from pathlib import Path
from typing import Any

from mosaik.storage import Batch, Storage

#: The rows of each `Remote`, by URL.
SERVERS: dict[str, dict[int, bytes]] = {}
STATE = -1


class Remote(Storage[Any]):
    """A store on a pretended server. ``fault`` strikes in the first large batch, or in a deletion."""

    durable = True

    def __init__(self, url: str, fault: str = "") -> None:
        self.rows = SERVERS.setdefault(url, {})
        self.fault = fault

    def open(self) -> None:
        pass

    def state(self) -> bytes | None:
        return self.rows.get(STATE)

    def read(self, first: int, last: int) -> list[tuple[int, bytes]]:
        return sorted(row for row in self.rows.items() if first <= row[0] <= last)

    def write(self, batch: Batch[Any]) -> None:
        if self.fault == "error" and len(batch.entries) > 50:
            raise RuntimeError("the driver\nbroke")
        if self.fault == "interrupt" and len(batch.entries) > 50:
            self.fault = ""
            signal.raise_signal(signal.SIGINT)
        if self.fault == "no-deletion" and batch.delete and len(self.rows) > 50:
            raise RuntimeError("the server is gone")
        for first, last in batch.delete:
            for index, _ in self.read(first, last):
                del self.rows[index]
        self.rows.update([*batch.entries, (STATE, batch.state)])

    def close(self) -> None:
        pass


class FixedPath(Remote):
    def __init__(self) -> None:
        super().__init__("")
        self.path = Path("fixed")


def remote_url(fault: str = "none") -> str:
    return f"python://server?class={__name__}:Remote&fault={fault}"
