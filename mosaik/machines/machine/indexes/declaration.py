"""`IndexOf`, which declares a secondary index, and the checks of that declaration."""

from collections.abc import Iterable, Mapping
from itertools import compress
from operator import attrgetter, ne
from types import NoneType
from typing import Annotated, Any, Final, Literal, NamedTuple, Protocol, get_args, get_origin

from mosaik.encoding.annotations import (
    annotations_within,
    bare_type,
    class_in,
    unaliased,
    union_members,
    variables_of,
)
from mosaik.encoding.records import NEVER, retired_of
from mosaik.errors import ConfigError
from mosaik.machines.machine.indexes.fields import (
    Getter,
    IndexedField,
    allows_none,
    are_records,
    find_field,
    is_field,
    key_type_at,
    key_type_of,
)
from mosaik.machines.schema.model import FieldPath, Index, OrderedField
from mosaik.state_machine.values.key_order import KeyOrder
from mosaik.state_machine.values.key_type import KeyType
from mosaik.state_machine.values.table import Table

_FORM: Final = 'NAME: Annotated[Table[KEY, VALUE], IndexOf("SOURCE", "FIELD")]'


class IndexOf:
    """Marks a `Table` of a `Machine` as an index, which mosaik maintains from another attribute's records.

    It is written as `by_customer: Annotated[Table[tuple[str, int], int], IndexOf("orders", "customer")]`.

    The values of the source attribute are records, such as dataclass instances. The index has one entry per
    record, whose value is the record's key in the source. The entry's key consists of the record's indexed
    fields and, unless the index is unique, the record's key. The entry's key is a tuple if it has several
    items. Commands and queries read the index as any `Table`, but cannot write to it.

    A minus sign, as in `"-priority"`, sorts a field in descending order. Keys and bounds keep their natural
    values, and ranges follow the index's order. Records with equal fields are sorted by their keys,
    ascending. ``copy()`` keeps the index's order, but a table that is returned, stored, pickled or
    deep-copied is sorted as any other. So return ``list(index.range())``.

    If a field may be None, the declaration must say what happens to those records. With a key such as
    `tuple[date | None, int]`, the index holds them after all others, or before them if the field is
    descending. With `skip_none`, it leaves them out. A unique index always leaves them out.

    A field of a nested record is named by its path, such as `"owner.country"`. It counts as None if any
    step is None, or is missing from a `TypedDict`. One of the fields may be a list or a set. The record then
    has an entry for each distinct item, with that item in place of the field, and so none if the list is
    empty. A list that is None counts as the one item None. A tuple is one value.

    An indexed field can have any type that a key of a `Table` can have, such as `datetime` or `Decimal`.
    Naive and aware times cannot be ordered, so a command that mixes them in the index is rejected.
    To index a computed value, such as an address in lower case, store that value in a field.

    A loop over an index does not see the changes that its own body makes. Assigning the whole source
    attribute rebuilds the index within that command. If `migrate` reads an index that is still being
    built, the index is completed in one step, while commands wait.

    Inside a command or `migrate`, each lookup in an index first checks all records that the call has
    touched so far, and each item of their indexed lists and sets, because they may have changed in place.
    If the index is unique, each call of another command does that check too. In a loop over many
    thousands of records or items, therefore, look up values in a ``copy()`` of the index, and call only
    plain methods. Queries have no such cost.

    On an instance that has joined no group, each command looks at the whole state for duplicates. So test
    a large state with `MachineHarness`.

    Args:
        source: The name of an attribute that is a `dict` or `Table` of records.
        *fields: The names or paths of one or more fields of those records, by which the index is sorted.
        unique: Whether to reject a command with `DuplicateKey` if it leaves two records with equal fields,
            or with an item in common.
        skip_none: Whether to leave out a record that has None in a field for which the key's type lacks None.

    Raises:
        ConfigError: An argument is not a name. Defining the machine also raises this error if the
            source or a field does not exist, if a path leads through anything but records, if two
            fields are lists or sets, if the types of the table do not match the fields, or if a field may
            be None and the declaration does not say what happens then.
    """

    def __init__(
        self, source: str, *fields: str, unique: bool = False, skip_none: bool = False
    ) -> None:
        if not fields or any(type(each) is not str for each in (source, *fields)):
            raise ConfigError(
                f"IndexOf takes the names of an attribute and of one or more fields; write `{_FORM}`"
            )
        self._source: Final = source
        self._fields: Final = fields
        self._is_unique: Final = bool(unique)
        self._skips_none: Final = bool(skip_none)

    def __repr__(self) -> str:
        text = str(Index(self._source, self._fields, self._is_unique))
        return f"{text[:-1]}, skip_none=True)" if self._skips_none else text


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
        items_at: The position among the fields of the list or set whose items are indexed, or None.
        order: The `order` of the definition.
        has_excluded: Whether one of the fields has ``exclude=True``, so that no message may quote it.
    """

    name: str
    where: str
    definition: Index
    text: str
    getters: tuple[Getter, ...]
    retired: int
    types: tuple[KeyType | None, ...]
    items_at: int | None
    order: KeyOrder | None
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
    if variables_of(source.of):  # A generic machine is checked once it has its arguments.
        names = [each.removeprefix("-") for each in fields]
        paths = [FieldPath((each,)) for each in names]
        keeps_none = _declares_none(own, len(fields), is_unique=is_unique)
        getters, has_excluded = list[Getter](map(attrgetter, names)), False
    else:
        key, records = _key_and_records(own, source)
        # A key of a TypedDict may itself begin with a minus sign.
        names = [it if is_field(records, it) else it.removeprefix("-") for it in fields]
        found = [find_field(own.where, records, each) for each in names]
        for version, step in (each.retired for each in found):
            _require_retired_with(own, step, version)
        lists = [each for each, it in zip(names, found, strict=True) if it.path.has_items]
        if len(lists) > 1:
            raise ConfigError(
                f"{own.where} is an index by the items of both {lists[0]!r} and {lists[1]!r}, but can "
                "cover only one list or set. Declare an index for each"
            )
        paths, keeps_none = [each.path for each in found], _require_types(own, mark, found, key)
        getters, has_excluded = [it.getter for it in found], any(it.is_excluded for it in found)
    descending = map(ne, names, fields, strict=True)
    ordered = map(OrderedField, paths, descending, keeps_none, strict=True)
    definition = Index(stored_source, tuple(each.shortest for each in ordered), is_unique)
    index = maintained_index(name, own.where, definition, getters, source.of)
    return index._replace(retired=retired_of(own.of), has_excluded=has_excluded)


def maintained_index(
    name: str, where: str, definition: Index, getters: Iterable[Getter], source: Any
) -> DeclaredIndex:
    """Return what is needed to maintain an index over an attribute of the type `source`."""
    key, value = (*get_args(bare_type(unaliased(source))), Any, Any)[:2]
    paths = definition.paths
    return DeclaredIndex(
        name=name,
        where=where,
        definition=definition,
        text=text_of(definition),
        getters=tuple(getters),
        retired=NEVER,
        types=(*(key_type_at(it, value) for it in paths), key_type_of([key], takes_values=True)),
        items_at=next((at for at, each in enumerate(paths) if each.has_items), None),
        order=definition.order,
    )


def text_of(definition: Index) -> str:
    """Return an index's definition as text. The text is stored, and a change to it forces a rebuild."""
    # The steps tell a path from a key of a TypedDict that is spelled alike.
    steps = "" if definition.is_plain else f" along {[it.steps for it in definition.paths]}"
    return f"{definition} by declared types{steps}"


def _key_and_records(own: DeclaredAttribute, source: DeclaredAttribute) -> tuple[str, list[Any]]:
    """Return the key type of an index's `source` attribute as text, and the classes of the source's values.

    Raise `ConfigError` if the index `own` cannot be built over that attribute.
    """
    of = bare_type(unaliased(source.of))
    cls, arguments = class_in(of), get_args(of)
    is_mapping = isinstance(cls, type) and issubclass(cls, Mapping) and len(arguments) == 2
    records = [*map(bare_type, union_members(arguments[1]))] if is_mapping else []
    if not are_records(records):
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


def _require_retired_with(own: DeclaredAttribute, needed: str, version: int) -> None:
    if version < retired_of(own.of):
        raise ConfigError(f"{own.where} needs {needed}, which is retired; remove the index")


def _declares_none(own: DeclaredAttribute, fields: int, *, is_unique: bool) -> list[bool]:
    """Return for each indexed field whether the index's key has None at its position, and may hold it."""
    key = (*get_args(bare_type(own.of)), Any)[0]
    parts = () if is_unique else get_args(bare_type(unaliased(key)))
    return [allows_none([*parts[at : at + 1]]) for at in range(fields)]


def _require_types(
    own: DeclaredAttribute, mark: IndexOf, fields: list[IndexedField], key: str
) -> list[bool]:
    """Return for each field whether the index holds None, or raise `ConfigError` if its types do not fit.

    `key` is the key type of the source, as text.
    """
    is_unique, skips_none = mark._is_unique, mark._skips_none  # pyright: ignore[reportPrivateUsage]

    def arguments(keeps_none: list[bool]) -> list[str]:
        parts = [
            _spelling(each.types, without="None") + " | None" * keeps
            for each, keeps in zip(fields, keeps_none, strict=True)
        ] + [key] * (not is_unique)
        return [parts[0] if len(parts) == 1 else f"tuple[{', '.join(parts)}]", key]

    def table(keeps_none: list[bool]) -> str:
        return f"Table[{', '.join(arguments(keeps_none))}]"

    optional = [each.is_optional for each in fields]
    declared = _declares_none(own, len(fields), is_unique=is_unique)
    kept = [may and does for may, does in zip(optional, declared, strict=True)]
    if kept != optional and not (is_unique or skips_none):
        name = next(compress(mark._fields, map(ne, kept, optional, strict=True)))  # pyright: ignore[reportPrivateUsage]
        raise ConfigError(
            f"{own.where} is an index by {name!r}, which may be None. To leave those records out, pass "
            "skip_none=True to IndexOf, which needs no rebuild of an index that has left them out so far. "
            f"To hold them, declare it as {table(optional)}"
        )
    if skips_none and any(kept) and kept == optional:
        raise ConfigError(
            f"{own.where} has None in its key, which holds those records, and skip_none=True, which "
            "leaves them out; remove one of the two"
        )
    if [_spelling([each]) for each in get_args(bare_type(own.of))] != arguments(kept):
        note = ". A unique index leaves out the records with None" * (is_unique and any(optional))
        raise ConfigError(
            f"{own.where} does not have the types of {mark}; declare it as {table(kept)}{note}"
        )
    return kept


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
    return " | ".join(sorted(names - {without}, key=lambda it: (it == "None", it)))
