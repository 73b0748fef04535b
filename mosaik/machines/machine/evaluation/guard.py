"""`SchemaGuard`: fails a call that uses a value which this code or the log's schema does not allow."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from mosaik.encoding.records import NEVER, RecordField, is_default
from mosaik.errors import AdditionNotInForce, CodecError
from mosaik.machines.machine.checks.difference import Difference, Head
from mosaik.machines.machine.checks.misfits import Misfit
from mosaik.machines.machine.declarations.row_schema import RowSchema
from mosaik.machines.machine.declarations.state import DeclaredState
from mosaik.machines.machine.rows.collection import Row
from mosaik.machines.machine.rows.store import DEFINE, MOVE, PUT, Change
from mosaik.machines.machine.sweeps.store import SweepKind, find_sweep, own_key
from mosaik.machines.machine.views.access import Access
from mosaik.machines.schema.model import Field
from mosaik.state_machine.protocol.schema_change import RowDoesNotFit


class SchemaGuard:
    """Checks that commands and queries use only values that both this code and the log's schema allow.

    It exists only while the two differ, as during a rolling upgrade.
    """

    def __init__(self, state: DeclaredState, schema: RowSchema) -> None:
        self._attributes: Final = state.attributes
        self._schema: Final = schema
        former = schema.history.former_tags
        self._added: Final = Difference(schema.code, schema.stored, former, is_exact=True)
        self._removed: Final = Difference(schema.stored, schema.code, former)

    def reader(self, name: str, head: Head, access: Access) -> Callable[[Row | None], None] | None:
        """Return a function that checks a stored element of the attribute `name` before a call reads it.

        The function raises if this code's types do not allow the element. Return None if no element of the
        attribute can need that check.
        """
        if name not in self._attributes or not self._removed.concerns(name, access.rows):
            return None
        return partial(self._require_readable, name, head, access)

    def _require_readable(self, name: str, head: Head, access: Access, row: Row | None) -> None:
        if misfit := self._removed.find(name, head, row, access.header):
            # Remember the failure: code that catches the error might go on as if the row were missing.
            access.failure = unreadable(self._attributes[name].where, misfit.text)
            raise access.failure

    def require_storable(self, changes: Iterable[Change], access: Access) -> None:
        """Raise if a command's changes store a value that the log's schema or this code does not allow."""
        code = self._schema.code
        for name, head, row in self._written(changes, access):
            misfit, field = None, Field()
            if name in self._schema.stored.attributes:
                misfit = self._added.find(name, head, row, access.header)
            elif name in self._attributes:
                misfit, field = Misfit(self._attributes[name].where), code.attributes[name]
            if misfit is None:
                self._require_declared(name, head, row, access)
                continue
            if misfit.field is not None:
                tag, part = misfit.field
                field = code.classes[tag].fields[part]
            if field.retired:
                raise CodecError(
                    f"{misfit.text} cannot be stored. It is retired, so leave it at its default"
                )
            raise AdditionNotInForce.of(f"it stores {misfit.text}")

    def _require_declared(self, name: str, head: Head, row: Row | None, access: Access) -> None:
        """Refuse to store a value that violates this code's annotations, since it could not be read back."""
        if name in self._attributes and (
            misfit := self._removed.find(name, head, row, access.header)
        ):
            raise CodecError(
                f"{misfit.text} cannot be stored in {self._attributes[name].where}, because this "
                "code does not allow it. Correct the value or the annotation"
            )

    def _written(
        self, changes: Iterable[Change], access: Access
    ) -> Iterator[tuple[str, Head, Row | None]]:
        rows = access.rows
        heads: dict[str, Head] = {}
        for operation, name, *rest in changes:
            if operation == DEFINE:
                heads[name] = rest[0], rest[1]
                yield name, heads[name], None
            elif operation == PUT:
                yield name, heads.get(name) or rows.heads[name], (rest[1], rest[2])
            for new, old in name.items() if operation == MOVE else ():
                if find_sweep(rows, own_key(SweepKind.DELETION, old)) is not None:
                    raise AdditionNotInForce(
                        f"not applied: it moves {self._attributes[old].where}, in which retired values "
                        "are being deleted. Try again later; `mosaik status` shows the progress"
                    )
                heads[new] = head = rows.heads[old]
                yield new, head, None
                may_differ = self._added.concerns(new, rows) or self._removed.concerns(new, rows)
                leaves = rows.collections[old].scan() if may_differ else ()
                for _, keys, values in leaves:
                    access.check()
                    yield from ((new, head, row) for row in zip(keys, values, strict=True))


def require_not_omitted(
    omitted: Mapping[Any, Mapping[str, Any]], cls: Any, field: RecordField, value: Any
) -> None:
    """Raise `AdditionNotInForce` if saving an object would lose the value of one of its extra fields.

    Older code stored `value` as an undeclared field or attribute, which this code now declares as `field`.
    Until the log's schema has that field, it is left out of the stored object whenever it equals its default.
    """
    defaults = omitted.get(cls, {})
    if (
        field.retired == NEVER
        and field.name in defaults
        and is_default(value, defaults[field.name])
    ):
        raise AdditionNotInForce.of(f"it uses a stored value as {cls.__name__}.{field.name}")


def unreadable(where: str, what: str) -> CodecError:
    """Return the error for a stored value that this code's type does not allow."""
    error = CodecError(
        f"{where} holds {what}, which this code does not allow. Declare that again, until a command or "
        "migrate() has replaced such values"
    )
    error.__cause__ = RowDoesNotFit(f"{where} holds {what}")
    return error
