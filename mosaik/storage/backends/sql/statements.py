"""The statements of one store on a server. Each read also proves which state it saw; see `server`."""

from sqlalchemy import Executable, bindparam, exists, func, select, true, update
from sqlalchemy.sql.expression import SelectBase

from mosaik.storage.backends.sql.dialect import Dialect
from mosaik.storage.backends.sql_tables import schema
from mosaik.storage.backends.sql_tables.schema import rows, stores


class Statements:
    """Reads and ``check_epoch`` take the expected row of the store as ``epoch_`` and ``written_``.

    With ``has_witness``, they also require the segment ``witness_log_``, ``witness_first_``.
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
        """Join a query to the store's row.

        The result has no row if the store's row is not as expected. Otherwise it has the query's rows
        in any order, or one row of NULLs if there are none.
        """
        found = query.subquery("answer")
        return select(found).select_from(stores.outerjoin(found, true())).where(*self._unchanged)
