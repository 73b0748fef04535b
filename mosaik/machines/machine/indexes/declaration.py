"""`IndexOf`, which declares a secondary index, and the checks of that declaration."""

from collections.abc import Callable, Mapping
from operator import attrgetter, methodcaller
from types import NoneType
from typing import Annotated, Any, Final, Literal, NamedTuple, Protocol, get_args, get_origin

from mosaik.encoding.annotations import (
    annotations_within,
    bare_type,
    bound_fields,
    class_in,
    unaliased,
    union_members,
    variables_of,
)
from mosaik.encoding.masking import excluded_fields
from mosaik.encoding.records import is_record, retired_of, uses_enum_values
from mosaik.encoding.stored_names import stored_names
from mosaik.encoding.wire_type import validated_class
from mosaik.errors import ConfigError
from mosaik.machines.schema.model import Index
from mosaik.state_machine.values.key_type import KeyType
from mosaik.state_machine.values.keys import has_sort_keys
from mosaik.state_machine.values.table import Table

_FORM: Final = 'NAME: Annotated[Table[KEY, VALUE], IndexOf("SOURCE", "FIELD")]'


class IndexOf:
    """Marks a `Table` of a `Machine` as an index, which mosaik maintains from another attribute's records.

    It is written as `by_customer: Annotated[Table[tuple[str, int], int], IndexOf("orders", "customer")]`.

    A *record* is a value of the source attribute, such as a dataclass instance. The index has one
    entry per record, whose value is the record's key in the source. The entry's key consists of the
    record's indexed fields and, unless the index is unique, the record's key. The entry's key is a
    tuple if it has several items. A record with None in one of the fields is left out. Commands and
    queries read the index as any `Table`, but cannot write to it.

    Args:
        source: The name of an attribute that is a `dict` or `Table` of records.
        *fields: The names of one or more fields of those records, by which the index is sorted.
        unique: Whether to reject a command with `DuplicateKey` if it leaves two records with equal fields.

    Raises:
        ConfigError: An argument is not a name. Defining the machine also raises this error if the
            source or a field does not exist, or if the types of the table do not match them.
    """

    def __init__(self, source: str, *fields: str, unique: bool = False) -> None:
        if not fields or any(type(each) is not str for each in (source, *fields)):
            raise ConfigError(
                f"IndexOf takes the names of an attribute and of one or more fields; write `{_FORM}`"
            )
        self._source: Final = source
        self._fields: Final = fields
        self._is_unique: Final = bool(unique)

    def __repr__(self) -> str:
        return str(Index(self._source, self._fields, self._is_unique))


class DeclaredAttribute(Protocol):
    """The part of `Attribute`'s interface that index declarations need."""

    @property
    def where(self) -> str: ...
    @property
    def label(self) -> str: ...
    @property
    def of(self) -> Any: ...
    @property
    def index(self) -> IndexOf | None: ...
    def has_rows(self, cls: type) -> bool: ...


class DeclaredIndex(NamedTuple):
    """An `IndexOf` that has been validated against its source attribute.

    Attributes:
        text: The `definition` as text. It is stored in the rows, to show how the index was built.
        getters: One function per indexed field, which reads that field from a record.
        types: The `KeyType` of each indexed field, and then of the record's key. None means no conversion.
        has_excluded: Whether one of the fields has ``exclude=True``, so that no message may quote it.
    """

    name: str
    where: str
    definition: Index
    text: str
    getters: tuple[Callable[[Any], Any], ...]
    retired: int
    types: tuple[KeyType | None, ...]
    has_excluded: bool = False


def index_in(where: str, of: Any, default: Any) -> IndexOf | None:
    """Return an attribute's `IndexOf`, or None. Raise `ConfigError` if it is misplaced."""
    marks = [mark for _, part in annotations_within(of) for mark in _marks_of(part)]
    if not marks and not isinstance(default, IndexOf):
        return None
    is_outermost = len(marks) == 1 and marks == _marks_of(unaliased(of))
    if not is_outermost or marks[0] is IndexOf or class_in(of) is not Table or default:
        raise ConfigError(
            f"{where}: an index is an attribute of its own, with one IndexOf and no default; write "
            f"`{_FORM}`"
        )
    mark: IndexOf = marks[0]
    return mark


def _marks_of(part: Any) -> list[Any]:
    metadata = get_args(part)[1:] if get_origin(part) is Annotated else ()
    return [each for each in metadata if each is IndexOf or isinstance(each, IndexOf)]


def declare_indexes(attributes: Mapping[str, DeclaredAttribute]) -> dict[str, DeclaredIndex]:
    """Return the indexes among a machine's attributes, or raise `ConfigError`."""
    return {
        name: _declare(name, attribute.index, attributes)
        for name, attribute in attributes.items()
        if attribute.index is not None
    }


def _declare(
    name: str, mark: IndexOf, attributes: Mapping[str, DeclaredAttribute]
) -> DeclaredIndex:
    own = attributes[name]
    source_name, fields, is_unique = mark._source, mark._fields, mark._is_unique  # pyright: ignore[reportPrivateUsage]
    stored_source = {it.label: each for each, it in attributes.items()}.get(source_name, "")
    if (source := attributes.get(stored_source)) is None:
        others = ", ".join(it.label for it in attributes.values() if it.index is None)
        raise ConfigError(
            f"{own.where} is an index of {source_name!r}, which is no attribute of the state. "
            f"There are: {others or 'none'}"
        )
    _require_retired_with(own, source.where, retired_of(source.of))
    has_dicts, has_excluded, stored_fields = False, False, fields
    if not variables_of(source.of):  # A generic machine is checked once it has its arguments.
        key, records = _key_and_records(own, source)
        parts = [_field_type(own, records, each) for each in fields]
        _require_types(own, parts if is_unique else [*parts, key], key)
        has_dicts = _is_typed_dict(records[0])
        has_excluded = any(excluded_fields(class_in(it)).intersection(fields) for it in records)
        stored_fields = tuple(_stored_field(own, records, each) for each in fields)
    getters = tuple(methodcaller("get", it) if has_dicts else attrgetter(it) for it in fields)
    definition = Index(stored_source, stored_fields, is_unique)
    types = entry_types(definition, source.of)
    return DeclaredIndex(
        name,
        own.where,
        definition,
        text_of(definition),
        getters,
        retired_of(own.of),
        types,
        has_excluded,
    )


def text_of(definition: Index) -> str:
    """Return an index's definition as text. The text is stored, and a change to it forces a rebuild."""
    return f"{definition} by declared types"


def entry_types(definition: Index, source: Any) -> tuple[KeyType | None, ...]:
    """Return the converters (`KeyType`) that give the items of an index's keys their declared types.

    There is one, or None, for each indexed field, and a last one for the key of the indexed attribute
    `source`.

    In a field, a plain value is converted to an enum member only if the Pydantic model has
    ``use_enum_values``. So an index entry keeps its position if a release widens an enum field to a union
    with the class of the enum's values.
    """
    key, value = (*get_args(bare_type(unaliased(source))), Any, Any)[:2]
    records = [it for it in map(bare_type, union_members(value)) if is_record(class_in(it))]
    takes_values = any(uses_enum_values(class_in(each)) for each in records)
    types: list[KeyType | None] = []
    for name in definition.fields:
        fields = [it for each in records for it in bound_fields(each) if it.stored_name == name]
        types.append(_key_type([it.annotation for it in fields], takes_values=takes_values))
    return *types, _key_type([key], takes_values=True)


def _key_type(types: list[Any], *, takes_values: bool) -> KeyType | None:
    members = [bare_type(it) for each in types for it in union_members(bare_type(each))]
    classes = [validated_class(each) or each for each in members]
    is_known = classes and all(has_sort_keys(each, in_table=True) for each in classes)
    return KeyType(classes, takes_values=takes_values) if is_known else None


def _key_and_records(own: DeclaredAttribute, source: DeclaredAttribute) -> tuple[str, list[Any]]:
    """Return the key type of an index's `source` attribute as text, and the classes of the source's values.

    Raise `ConfigError` if the index `own` cannot be built over that attribute.
    """
    of = bare_type(unaliased(source.of))
    cls, arguments = class_in(of), get_args(of)
    is_mapping = isinstance(cls, type) and issubclass(cls, Mapping) and len(arguments) == 2
    records = [*map(bare_type, union_members(arguments[1]))] if is_mapping else []
    has_records = all(is_record(class_in(each)) for each in records)
    if not has_records or len({*map(_is_typed_dict, records)}) != 1:
        raise ConfigError(
            f"{own.where} is an index of {source.where}, which must be a dict or Table whose values "
            "are all records, such as dataclasses, or all of a TypedDict"
        )
    if not (source.has_rows(dict) or source.has_rows(Table)):
        raise ConfigError(
            f"{own.where} is an index of {source.where}, which is one row because of the type of its "
            "keys. Make it a Table"
        )
    return _spelling([arguments[0]]), records


def _is_typed_dict(record: Any) -> bool:
    return issubclass(class_in(record), dict)


def _field_type(own: DeclaredAttribute, records: list[Any], name: str) -> str:
    """Return the type of an indexed field as text, across these record classes and without None."""
    types: list[Any] = []
    for record in records:
        fields = {each.name: each for each in bound_fields(record)}
        where = f"{class_in(record).__name__}.{name}"
        if name not in fields:
            raise ConfigError(
                f"{own.where} is an index by {where}, which is no field. There are: "
                f"{', '.join(fields) or 'none'}"
            )
        _require_retired_with(own, where, fields[name].retired)
        for member in map(bare_type, union_members(bare_type(fields[name].annotation))):
            types.append(validated_class(member) or member)
            if not has_sort_keys(types[-1], in_table=True):
                raise ConfigError(
                    f"{own.where} is an index by {where}, whose type cannot be a key of a Table. Use "
                    "a field that is text, bytes, a number, a UUID, a date, a datetime or an enum"
                )
    if any(uses_enum_values(class_in(it)) for it in records) and KeyType(types).is_ambiguous():
        raise ConfigError(
            f"{own.where} is an index by {name}, in which use_enum_values makes a member of an enum "
            "look like another value. Turn that off, or derive the enum from the class of its values"
        )
    return _spelling(types, without="None")


def _stored_field(own: DeclaredAttribute, records: list[Any], name: str) -> str:
    first, *others = sorted({stored_names(class_in(it)).get(name, name) for it in records})
    if others:
        raise ConfigError(
            f"{own.where} is an index by {name}, which one class stores as {first!r} and another "
            f"as {others[0]!r}. Use a field that has the same stored name in all of them"
        )
    return first


def _require_retired_with(own: DeclaredAttribute, needed: str, version: int) -> None:
    if version < retired_of(own.of):
        raise ConfigError(f"{own.where} needs {needed}, which is retired; remove the index")


def _require_types(own: DeclaredAttribute, parts: list[str], value: str) -> None:
    key = parts[0] if len(parts) == 1 else f"tuple[{', '.join(parts)}]"
    if [_spelling([each]) for each in get_args(bare_type(own.of))] != [key, value]:
        raise ConfigError(
            f"{own.where} does not have the types of {own.index}; declare it as Table[{key}, {value}]"
        )


def _spelling(types: list[Any], without: str = "") -> str:
    """Return a canonical text for a union of key types, however the union was written."""
    names: set[str] = set()
    for member in (bare_type(it) for each in types for it in union_members(each)):
        cls, arguments = class_in(member), get_args(member)
        if cls is Literal:
            names.update(_spelling([each.__class__]) for each in arguments)
        elif cls is tuple:
            items = ("..." if each is ... else _spelling([each]) for each in arguments)
            names.add(f"tuple[{', '.join(items)}]")
        else:
            names.add("None" if cls in (None, NoneType) else getattr(cls, "__name__", repr(cls)))
    return " | ".join(sorted(names - {without}))
