"""`RowFilter` tells whether a row meets some conditions.

A condition sees a row only after its secrets are masked, and is refused for a field that may be one. So no
result, count or error tells more than the printed rows do.

`=` takes None as a value, and `!=` is its negation. The other operators never match None. A field that a row
lacks, or that lies behind a None, counts as None, as in an index.
"""

from collections.abc import Sequence
from typing import Any, Final

from mosaik._util.validation import did_you_mean
from mosaik.encoding.masking import Masked
from mosaik.errors import ConfigError
from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.machines.machine.inspection.operands import Operand
from mosaik.machines.machine.inspection.plain import Plain, entry_types, item_type
from mosaik.machines.machine.inspection.pruning import Pruner
from mosaik.machines.machine.inspection.text import key_text
from mosaik.machines.machine.inspection.values import NoValue, Record
from mosaik.machines.machine.rows.collection import Cell
from mosaik.machines.schema.model import (
    ANY,
    Alternative,
    ClassKind,
    Container,
    Reference,
    Type,
    Variable,
    tag_of,
)
from mosaik.protocol.operators.row_messages import Condition

#: A path that starts with one of these names the row's key, as in an export, or its whole value.
KEY: Final = "_key"
_VALUE: Final = "_value"
#: The results of `Operand.compare` for which each operator holds.
ORDERS: Final = {"<": (-1,), "<=": (-1, 0), ">": (1,), ">=": (0, 1)}
#: The most field names that are remembered for an error. The keys of dicts count, so there may be many.
_MAX_NAMES: Final = 100
#: The most results that a filter caches, and the largest value for which it does so.
_MAX_CACHED: Final = 4096
_MAX_CACHED_BYTES: Final = 256


class RowFilter:
    """Tests the rows of the attribute that is stored as ``name`` against all ``conditions``.

    Raises:
        ConfigError: A field is unknown or a secret, or cannot be compared with the value.
    """

    def __init__(self, attributes: Attributes, name: str, conditions: Sequence[Condition]) -> None:
        self.tests: Final = [FieldTest(each, attributes, name) for each in conditions]
        self._decode_key, self._decode_value = attributes.decoders(name)
        self._of_key: Final = [each for each in self.tests if each.is_of_key]
        self._of_value: Final = [each for each in self.tests if not each.is_of_key]
        paths = [each.steps for each in self._of_value]
        fields = [steps[0] for steps in paths] if all(paths) else []
        self._pruner: Final = Pruner(attributes, name, fields) if fields else None
        #: Whether the conditions hold for some encoded values.
        self._results: Final[dict[bytes, bool]] = {}

    def matches(self, key: Cell, value: Cell) -> bool:
        """Return True if a stored row, as `Attributes.elements` yields it, meets all conditions."""
        has_key = not self._of_key or _all_hold(self._of_key, self._decode_key(key))
        return (not self._of_value or self._value_matches(value)) and has_key

    def matches_whole(self, value: Any) -> bool:
        """Return True if the decoded and masked value of an attribute that is one row meets them."""
        return _all_hold(self._of_key, None) & _all_hold(self._of_value, value)

    def _value_matches(self, cell: Cell) -> bool:
        if type(cell) is not bytes or self._pruner is None:
            return _all_hold(self._of_value, self._decode_value(cell))
        cell = self._pruner.prune(cell)
        if (result := self._results.get(cell)) is None:
            result = _all_hold(self._of_value, self._decode_value(cell))
            if len(cell) <= _MAX_CACHED_BYTES and len(self._results) < _MAX_CACHED:
                self._results[cell] = result
        return result

    def require_sense(self, *, has_seen_all: bool) -> None:
        """Raise `ConfigError` if the tested rows show that a condition is a mistake."""
        for each in self.tests:
            if has_seen_all:
                each.require_field()
            each.require_value()


class FieldTest:
    """One condition, bound to the declared type of its field.

    Attributes:
        is_of_key: Whether `steps` start at the row's key, and not at its value.
        steps: The names that lead to the field.
    """

    def __init__(self, condition: Condition, attributes: Attributes, name: str) -> None:
        self._path, self.operator = condition.field, condition.operator
        self._plain = plain = Plain(attributes.classes.schema)
        key_type, of = attributes.row_types(name)
        first, *rest = self._path.split(".")
        is_field = any(first in plain.field_types(it) for it in plain.records(of))
        self._root = [first] if first in (KEY, _VALUE) and not is_field else []
        self.is_of_key: Final = self._root == [KEY]
        self.steps: Final = rest if self._root else [first, *rest]
        of = key_type if self.is_of_key else of
        is_certain = True
        for depth in range(len(self.steps) + 1):
            if attributes.masks.union(of).has_secret:
                raise self._secret()
            if depth < len(self.steps):
                is_certain &= all(_always_has(self.steps[depth], it, plain) for it in of)
                of = self._field_type(of, depth)
        if condition.text == "null" and of and not is_certain:
            of = (*of, "None")
        is_optional_text = "str" in of and ("None" in of or not is_certain)
        if condition.text in ("None", "NULL") and (is_optional_text or ANY in of):
            raise ConfigError(
                f"{condition.text} is ambiguous for {self._path:.100}; write null for no value, or "
                f'"{condition.text}" with its double quotes for that text'
            )
        self.operand: Final = Operand(condition.text, plain, of)
        self._orders = ORDERS.get(self.operator)
        self._has_field = self._has_match = False
        #: The names that the rows have in place of the field, or None before the first row that lacks it.
        self._others: set[str] | None = None
        if self._orders and not self.operand.is_ordered():
            expected = "" if self.operand.is_null else self.operand.expected()
            remedy = f"write {expected}" if expected else "use = or !="
            raise ConfigError(
                f"{self._path:.100} cannot be compared with {condition.text!r:.100}; {remedy}"
            )
        if self.operator == "!=":  # A mistyped value would select every row.
            self.require_value()

    def holds(self, value: Any) -> bool:
        """Return True if a row's decoded key or value meets the condition."""
        for depth, step in enumerate(self.steps):
            if value is None or isinstance(value, Masked):
                break
            # Spelling out all keys of a dict takes long.
            fields = value if value.__class__ is dict and step in value else _fields_of(value)
            if (value := fields.get(step, NoValue.ABSENT)) is NoValue.ABSENT:
                self._others = others = self._others or set()
                if not self._has_field and len(others) < _MAX_NAMES:
                    others.update(self._path_to(depth, it) for it in [*fields][:_MAX_NAMES])
                value = None
                break
        else:
            self._has_field = True
        if isinstance(value, Masked):
            raise self._secret()
        is_match = self.accepts(value)
        self._has_match |= is_match != (self.operator == "!=")
        return is_match

    def accepts(self, field: Any) -> bool:
        """Return True if a value of the field meets the condition."""
        if self._orders:
            return self.operand.compare(field) in self._orders
        return self.operand.matches(field) == (self.operator == "=")

    def require_field(self) -> None:
        if not self._has_field and self._others is not None:
            raise self._unknown(self._others)

    def require_value(self) -> None:
        # A machine can store what its annotation does not allow, and `=` must find such a row too.
        if self._has_match:
            return
        if expected := self.operand.expected_zone() if self._orders else self.operand.expected():
            raise ConfigError(
                f"{self._path:.100} cannot be {self.operand.text!r:.100}; write {expected}"
            )

    def _field_type(self, of: Type, depth: int) -> Type:
        """Return the declared type of the step at ``depth``, within a value of the type ``of``."""
        plain, step = self._plain, self.steps[depth]
        subclasses = [
            Reference(tag)
            for tag, cls in plain.schema.classes.items()
            if any(tag_of(each) in cls.bases for each in of)
        ]
        of = (*of, *subclasses)
        found = [it for each in of for it in _type_at(step, each, plain)]
        if of and not found:
            names = {it for record in plain.records(of) for it in plain.field_types(record)}
            names |= set() if depth or self._root else {KEY} if names else {KEY, _VALUE}
            raise self._unknown({self._path_to(depth, it) for it in names})
        return tuple(dict.fromkeys(found))

    def _path_to(self, depth: int, name: str) -> str:
        return ".".join([*self._root, *self.steps[:depth], name])

    def _unknown(self, others: set[str]) -> ConfigError:
        hint = did_you_mean(self._path, others) if others else "the value there has no fields"
        return ConfigError(f"no row has the field {self._path!r:.100}; {hint:.1000}")

    def _secret(self) -> ConfigError:
        return ConfigError(f"{self._path:.100} is a secret, and is masked; search by another field")


def _all_hold(tests: list[FieldTest], value: Any) -> bool:
    results = [each.holds(value) for each in tests]  # Each must see every row, for `require_sense`.
    return all(results)


def _always_has(step: str, of: Alternative, plain: Plain) -> bool:
    """Return True if every value of the type ``of`` has the field ``step``."""
    if not isinstance(of, Reference) or plain.schema.classes[of.name].kind is not ClassKind.RECORD:
        return False
    return step in plain.field_types(of)


def _type_at(step: str, of: Alternative, plain: Plain) -> Type:
    """Return the declared type of the field, item or entry ``step`` in a value of the type ``of``.

    The result is empty if such a value cannot have it.
    """
    if isinstance(of, Container):
        if values := entry_types((of,))[1]:
            return values
        if of.name != "tuple":
            return item_type((of,)) or (ANY,) if step.isdecimal() or not all(of.arguments) else ()
        return {str(at): it or (ANY,) for at, it in enumerate(of.arguments)}.get(step, ())
    for record in plain.records((of,)):
        has_extra = plain.schema.classes[record.name].has_extra
        return plain.field_types(record).get(step, (ANY,) if has_extra else ())
    is_opaque = isinstance(of, Reference) and not plain.schema.classes[of.name].members
    is_any = of == ANY or isinstance(of, Variable)
    return (ANY,) if is_any or (is_opaque and step == "value") else ()


def _fields_of(value: Any) -> dict[str, Any]:
    cls = value.__class__
    if cls is Record:
        fields: dict[str, Any] = value.fields
        return fields
    if cls is list or cls is tuple:
        return {str(position): it for position, it in enumerate(value)}
    return {key_text(key): it for key, it in value.items()} if issubclass(cls, dict) else {}
