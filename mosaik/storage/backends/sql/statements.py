"""The SQL statements of one store on a server, whose reads also detect an outdated copy of the database.

`mosaik.storage.backends.sql.server` explains how.
"""

from typing import Final

from sqlalchemy import Executable, bindparam, exists, func, select, true, update
from sqlalchemy.sql.expression import SelectBase

from mosaik.storage.backends.sql.dialect import Dialect
from mosaik.storage.backends.sql_tables import schema
from mosaik.storage.backends.sql_tables.schema import rows, stores

#: The most segments that one statement deletes. Even if each holds the largest entry, that is 2 GiB.
SEGMENTS_PER_DELETE: Final = 128


class Statements:
    """The SQL statements for the store with this ``number``.

    The reads and ``check_epoch`` match only while the store's row in ``mosaik_stores`` has the values in the
    parameters ``epoch_`` and ``written_``. That detects another writer, a rollback or a lagging standby. An
    append may leave that row unchanged. So with ``has_witness``, they also require a row that the last append
    inserted, whose key is in ``witness_log_`` and ``witness_first_``.
    """

    def __init__(
        self, dialect: Dialect, number: int, segments_per_read: int, *, has_witness: bool
    ) -> None:
        self._unchanged = [
            stores.c.number == number,
            stores.c.epoch == bindparam("epoch_"),
            stores.c.written == bindparam("written_"),
        ]
        if has_witness:
            witness = rows.alias("witness")
            found = exists().where(
                witness.c.log == bindparam("witness_log_"),
                witness.c.first == bindparam("witness_first_"),
            )
            self._unchanged.append(found)
        self.check_epoch = update(stores).where(*self._unchanged).values(written=bindparam("next_"))
        self.put_segments = dialect.upsert(rows)
        self.touch_segment = (
            update(rows)
            .where(*(column == bindparam(f"{column.name}_") for column in rows.c))
            .values(first=rows.c.first)
        )
        self.put_meta = dialect.upsert(schema.meta)
        self.delete_meta = schema.delete_meta
        self.delete_segments = schema.delete_segments
        #: The key that follows the first `SEGMENTS_PER_DELETE` segments of a range, if the range has more.
        self.next_to_delete = (
            schema.select_segments_between.with_only_columns(rows.c.first)
            .order_by(rows.c.first)
            .offset(SEGMENTS_PER_DELETE)
            .limit(1)
        )

        lengths = schema.select_segments_from.with_only_columns(
            rows.c.first, func.octet_length(rows.c.entries)
        )
        self.check = select(stores.c.number).where(*self._unchanged)
        self.logs = self.fenced(schema.select_logs_between)
        self.meta = self.fenced(schema.select_meta)
        self.lengths = self.fenced(lengths.limit(segments_per_read))
        self.rows = self.fenced(schema.select_segments_between)
        self.last_segment = self.fenced(schema.select_last_segment)

    def fenced(self, query: SelectBase) -> Executable:
        """Wrap a query so that it returns rows only if it sees the store's current state.

        The query is joined to the store's row in ``mosaik_stores``. The result has no row if that row is not
        as expected. Otherwise it has the query's rows in any order, or one row of NULLs if there are none.
        """
        found = query.subquery("answer")
        return select(found).select_from(stores.outerjoin(found, true())).where(*self._unchanged)
