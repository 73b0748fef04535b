"""A node whose store on a database server can be saved and rolled back."""

from pathlib import Path
from typing import Any

from mosaik.storage import Store, open_storage
from mosaik.storage.offline import open_offline
from mosaik.testing.storage.backend import PEER
from tests.storage.backends.sql.servers import ServerUnderTest
from tests.storage.support import entries, identity

#: The tables of a store, in the order in which they are restored.
TABLES = ("rows", "meta", "stores")


class Node:
    """A node whose store is on a server.

    Args:
        subject: The server.
        place: The node's data directory, which also names the store.
    """

    def __init__(self, subject: ServerUnderTest, place: Path) -> None:
        self.subject = subject
        self.url = subject.url(place)
        self.place = place

    def open(self, *, with_watermark: bool = True) -> Store:
        data_dir = self.place if with_watermark else None
        return open_storage(self.url, peer=PEER, data_dir=data_dir)

    def append(self, *, with_watermark: bool = True) -> int:
        """Append an entry that fills a segment, and return the last index."""
        store = self.open(with_watermark=with_watermark)
        log = store.log(identity(peer=PEER))
        log.append(entries(1, log.last_id, size=70_000))
        store.close()
        return log.last_id.index

    def last(self, *, with_watermark: bool = True) -> int:
        store = self.open(with_watermark=with_watermark)
        try:
            return store.log(identity(peer=PEER)).last().index
        finally:
            store.close()

    def execute(self, statement: str, **values: Any) -> Any:
        """Run a statement with parameters that select this node's rows."""
        number = self.subject.number_of(self.place)
        low = number.to_bytes(4, "big")
        return self.subject.execute(
            statement, low=low, high=low + b"\xff" * 32, number=number, **values
        )

    def lose_entries(self, index: int) -> None:
        """Delete the entries from ``index`` on but keep the epoch, like a lagging standby."""
        self.execute(
            "DELETE FROM mosaik_rows WHERE log BETWEEN :low AND :high AND first >= :index",
            index=index,
        )

    def back_up(self, name: str = "old") -> None:
        """Back up all tables, as the server's own tools would."""
        for table in TABLES:
            self.subject.execute(f"CREATE TABLE {name}_{table} AS SELECT * FROM mosaik_{table}")

    def restore(self, name: str = "old") -> None:
        """Replace the tables' content with a backup."""
        for table in TABLES:
            self.subject.execute(f"DELETE FROM mosaik_{table}")
            self.subject.execute(f"INSERT INTO mosaik_{table} SELECT * FROM {name}_{table}")
            self.subject.execute(f"DROP TABLE {name}_{table}")

    def switch_url(self) -> None:
        """Switch to another URL for the same server."""
        scheme, _, rest = self.url.partition("://")
        user, _, rest = rest.rpartition("@")
        place, _, name = rest.partition("/")
        host, _, port = place.partition(":")
        other = {"127.0.0.1": "localhost", "localhost": "127.0.0.1"}[host]
        self.url = f"{scheme}://{user}@{other}:{port}/{name}"

    def open_read_only(self, *, with_watermark: bool) -> None:
        """Open the store without writing, as an offline tool does."""
        with open_offline(self.url, data_dir=self.place if with_watermark else None) as store:
            store.logs()
