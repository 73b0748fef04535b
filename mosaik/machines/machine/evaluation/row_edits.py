"""Read an operator's text as a declared type, and edit one row of a `Machine` with it."""

import re
from collections import defaultdict, deque
from collections.abc import (
    Callable,
    Generator,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    MutableSet,
)
from contextlib import contextmanager, suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from typing import Any, Final, get_args
from uuid import UUID

import msgspec

from mosaik._util.validation import did_you_mean
from mosaik.encoding.annotations import (
    annotations_within,
    bare_type,
    bound_fields,
    class_in,
    union_members,
)
from mosaik.encoding.codec import json_decoder
from mosaik.encoding.masking import (
    MASK,
    excluded_fields,
    failed_fields,
    is_secret_class,
    masked_text,
)
from mosaik.encoding.records import construct_record, is_record, record_constructor
from mosaik.encoding.stored_names import stored_names
from mosaik.encoding.type_info import cached_by_type
from mosaik.encoding.wire_type import extended
from mosaik.errors import ConfigError, MosaikError, Rejected
from mosaik.machines.machine.cells import is_same_cell
from mosaik.machines.machine.declarations.constraints import with_enforced_constraints
from mosaik.machines.machine.declarations.state import Attribute, DeclaredState
from mosaik.machines.machine.rows.collection import Cell
from mosaik.machines.machine.views.view import ContainerView
from mosaik.primitives.call_names import NAME_FIELD
from mosaik.protocol.operators.row_messages import Edit
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.shapes import ATOMS, EXTRA, FIELDS_SET, shape_of

ABSENT: Final[Any] = msgspec.UNSET
#: The one error of a decoder that is known to quote no value.
_WRONG_TYPE: Final = re.compile(r"Expected `[\w |]+`, got `\w+`")
#: Immutable values, which many rows may share.
_SCALARS: Final = (*ATOMS, Enum, Decimal, UUID, date, time, timedelta)
_NO_KEYS: Final = "only a dict, a Table or a set has keys; set the whole value"

#: The types of a record's fields, and its constructor.
type _Record = tuple[dict[str, Any], Callable[[dict[str, Any]], Any]]


class _Unfit(ValueError):
    """An edit does not fit the state. The text is mosaik's own, and quotes no value."""


@contextmanager
def refusing(attribute: Attribute, key: object, paths: Iterable[str] | None) -> Generator[None]:
    """Turn the error of a decoder or a validator into a `Rejected` that names the row and shows no secret.

    Such an error may quote a given or a stored value. If the attribute can hold a secret, only the error's
    type is shown. A `Rejected` is meant for callers, and keeps its text.
    """
    try:
        yield
    except Exception as error:  # A validator may raise anything.
        if isinstance(error, MosaikError):
            raise  # It is a limit, a rule of an upgrade, or one of the application's own rejections.
        text = masked_text(error) or type(error).__name__
        if _WRONG_TYPE.fullmatch(text):
            text += _naming_fields(attribute.of, [it.partition(".")[0] for it in paths or ()])
        elif has_secret(attribute.of) and type(error) is not _Unfit:
            fields = _naming_fields(attribute.of, failed_fields(error))
            text = f"the value was refused with {type(error).__name__}, whose text may quote a secret{fields}"
        raise row_refusal(attribute, key, text) from None


def row_refusal(attribute: Attribute, key: object, text: str) -> Rejected:
    """Return the error that says why a row cannot be corrected."""
    return Rejected(f"not applied: {name_row(attribute, key)}: {text:.1000}")


def name_row(attribute: Attribute, key: object) -> str:
    """Return a row's name for an error. It masks a key that may be a secret."""
    if key is not None and any(has_secret(it) for it in _key_types(attribute.of)):
        key = MASK
    where = attribute.label + ("" if key is None else f"[{key}]")
    return where[:200]


def _naming_fields(of: Any, names: list[str]) -> str:
    """Return a text that lists those of `names` which are fields in a type. Others may be secret keys."""
    classes = (class_in(part) for _, part in annotations_within(of))
    declared = {field.name for it in classes if is_record(it) for field in bound_fields(it)}
    listed = ", ".join(sorted(declared.intersection(names)))
    return listed and f" (see {listed})"


def _key_types(of: Any) -> Iterator[Any]:
    for member in union_members(of):
        yield from get_args(bare_type(member))[:1]


def has_secret(of: Any) -> bool:
    """Return True if a type contains a secret or an excluded field."""
    classes = (class_in(part) for _, part in annotations_within(of))
    return any(
        isinstance(it, type) and (is_secret_class(it) or excluded_fields(it)) for it in classes
    )


def _has_hidden_parts(of: Any) -> bool:
    """Return True if a type contains records with parts that an operator can neither see nor give."""
    classes = (class_in(part) for _, part in annotations_within(of))
    return any(
        isinstance(it, type)
        and (excluded_fields(it) or getattr(it, "__private_attributes__", None))
        for it in classes
    )


def find_attribute(state: DeclaredState, label: str) -> Attribute:
    """Return the attribute with this name in the code, or raise `Rejected`."""
    attributes = {it.label: it for it in state.attributes.values()}
    if label not in attributes:
        raise Rejected(f"there is no attribute {label!r:.100}; {did_you_mean(label, attributes)}")
    return attributes[label]


def read_key(container: Any, of: Any, text: str) -> tuple[Any, Any]:
    """Return the key that `text` names in a mapping or set of the type `of`, and the type of its values."""
    if not isinstance(container, MutableMapping | MutableSet):
        raise _Unfit(_NO_KEYS)
    key_type, item_type = entry_types(of)
    key = _read(text, key_type)
    # The string "8" is shown without its quotes, as the number 8 is.
    if {str, Any} & {*map(class_in, union_members(key_type))} and key not in container:
        with suppress(TypeError):  # The keys of a `Table` have one type.
            key = text if text in container else key
    with suppress(
        TypeError, msgspec.DecodeError
    ):  # Earlier releases have stored keys of a wrong type.
        if key not in container and (shown := msgspec.json.decode(text)) in container:
            key = shown
    return key, item_type


def entry_types(of: Any) -> tuple[Any, Any]:
    """Return the types of the keys and of the values in a mapping or set of the type `of`."""
    members = [it for it in map(bare_type, union_members(of)) if it is not type(None)]
    if len(members) > 1 or is_record(class_in(members[0])):
        raise _Unfit(_NO_KEYS)
    key_type, *rest = get_args(members[0]) or (Any, Any)
    return key_type, rest[0] if rest else int  # A `Counter` names only its keys.


def make_edit(machine: Any, attribute: Attribute, edit: Edit) -> tuple[Any, Any, Any]:
    """Make one edit, and return the row's key, and its value before and after."""
    if attribute.index is not None:
        raise _Unfit("this is an index; correct the row that it points to")
    held: Any = getattr(machine, attribute.label)
    if edit.key is None:
        if edit.fields is None or isinstance(held, ContainerView):
            raise _Unfit("name the key of one row; the items of a deque cannot be corrected")
        setattr(
            machine, attribute.label, new := RowEditor().edited(held, attribute.of, edit.fields)
        )
        return None, held, new
    key, of = read_key(held, attribute.of, edit.key)
    is_set = issubclass(held.__class__, MutableSet)
    old = ABSENT if key not in held else key if is_set else held[key]
    if old is ABSENT and edit.fields is None:
        raise _Unfit("there is no such row")
    if edit.fields is None:
        (held.remove if is_set else held.pop)(key)
        return key, old, ABSENT
    if is_set == bool(edit.fields):
        raise _Unfit("an item of a set has no value" if is_set else "give a value or a field")
    if is_set:
        held.add(new := key)
    else:
        held[key] = new = RowEditor().edited(old, of, edit.fields)
    return key, old, new


class RowEditor:
    """Gives values new fields. It analyses each type and reads each scalar once, for all rows of a call.

    With `reuses_parts`, a new record shares its other fields with the old one, which must then be dropped.
    """

    def __init__(self, *, reuses_parts: bool = False) -> None:
        self._reuses_parts: Final = reuses_parts
        # Annotations need not be hashable. Each entry holds its annotation, so the `id` is not reused.
        self._scalars: Final[dict[tuple[str, int], tuple[Any, Any]]] = {}
        self._records: Final[dict[tuple[Any, ...], tuple[Any, _Record]]] = {}

    def edited(self, old: Any, of: Any, fields: Mapping[str, str]) -> Any:
        """Return a copy of `old` with new values at some paths. All other parts stay exactly as they are."""
        cls = old.__class__
        if [*fields] == [""]:
            if is_secret_class(cls) and not has_secret(of):
                of = cls  # Where the declared type is `Any`, only the class keeps the new value masked.
            if (new := self._read(fields[""], of)).__class__ is cls and is_record(cls):
                raise _Unfit(f"a new {cls.__name__} would lose any hidden parts; set its fields")
            if old is not ABSENT and old and new and not is_record(cls) and _has_hidden_parts(of):
                raise _Unfit(
                    "new records would lose their hidden parts; set fields, as in items.0.name"
                )
            return new
        if old is ABSENT:
            raise _Unfit("there is no such row or field; to add it, give its whole value")
        if "" in fields:
            raise _Unfit("it is set twice")
        if old is None:
            raise _Unfit("the path leads through None; set that whole field, or leave the row out")
        inner: dict[str, dict[str, str]] = defaultdict(dict)
        for path, text in fields.items():
            name, _, rest = path.partition(".")
            inner[name][rest] = text
        if cls is list:
            return self._edited_list(old, of, inner)
        if not is_record(cls):
            new = copy_value(old)
            for name, within in inner.items():
                key, item_type = read_key(new, of, name)
                new[key] = self.edited(new.get(key, ABSENT), item_type, within)
            return new
        (types, construct), shape = self._analyse(of, cls, inner), shape_of(cls)
        assert shape is not None
        given = {it: self.edited(getattr(old, it, ABSENT), types[it], inner[it]) for it in inner}
        # The constructor only checks. Its validators may also change fields that the operator did not name.
        current = {it: getattr(old, it) for it in types if hasattr(old, it)}
        checked = construct(copy_value((getattr(old, EXTRA, None) or {}) | current | given))
        parts = dict(zip(*shape.split(old if self._reuses_parts else copy_value(old)), strict=True))
        for name, value in given.items():
            validated = getattr(checked, name)
            if "" in inner[name]:
                parts[name] = validated
            elif validated == value or repr(validated) == repr(value):
                parts[name] = value
            else:
                raise _Unfit(f"a validator rewrites all of {name}, so set that whole field")
        if FIELDS_SET in parts:
            parts[FIELDS_SET] += tuple(stored_names(cls).get(it, it) for it in given)
        return shape.build(shape.new(), tuple(parts), tuple(parts.values()))

    def _edited_list(
        self, old: list[Any], of: Any, paths: Mapping[str, Mapping[str, str]]
    ) -> list[Any]:
        declared = next((bare_type(it) for it in union_members(of) if class_in(it) is list), list)
        new: list[Any] = copy_value(old)
        (item_type,) = get_args(declared) or (Any,)
        for name, within in paths.items():
            if not (name.isdecimal() and int(name) < len(old)):
                raise _Unfit(f"the list has {len(old)} items, which are numbered from 0")
            new[int(name)] = self.edited(new[int(name)], item_type, within)
        return new

    def _read(self, text: str, of: Any) -> Any:
        if known := self._scalars.get((text, id(of))):
            return known[1]
        if isinstance(value := _read(text, of), _SCALARS):
            self._scalars[text, id(of)] = of, value
        return value

    def _analyse(self, of: Any, cls: Any, names: Mapping[str, Any]) -> _Record:
        if (key := (id(of), cls, *names)) not in self._records:
            self._records[key] = of, (_field_types(of, cls, names), record_constructor(cls))
        return self._records[key][1]


def is_same(old: Any, new: Any, paths: Iterable[str], encode: Callable[[Any], Cell]) -> bool:
    """Return True if an edit at these paths has left each of their values exactly as it is stored.

    Other parts of a record do not count, such as Pydantic's list of the fields that were set.
    """
    for path in paths:
        one, other = old, new
        for name in path.split(".") if path else ():
            if not is_record(one.__class__):
                break
            one, other = getattr(one, name, ABSENT), getattr(other, name, ABSENT)
        if not is_same_cell(encode(one), encode(other)):
            return False
    return True


def _field_types(of: Any, cls: Any, names: Mapping[str, Any]) -> dict[str, Any]:
    record = next((bare_type(it) for it in union_members(of) if class_in(it) is cls), cls)
    types = {it.name: it.annotation for it in bound_fields(record)}
    for name in names.keys() - types:
        raise _Unfit(f"{cls.__name__} has no field {name!r}; {did_you_mean(name, types)}")
    return types


def _read(text: str, of: Any) -> Any:
    """Read JSON, text without quotes, or the form in which `mosaik state show` prints a value."""
    if MASK in text:
        raise _Unfit("a secret is masked; put the real one in its place")
    shown: Any = text
    with suppress(msgspec.DecodeError):
        shown = msgspec.json.decode(text, type=str | list[msgspec.Raw] | dict[str, msgspec.Raw])
    members = [it for it in map(bare_type, union_members(of)) if it is not type(None)]
    for member in members:
        if (value := _read_shown(shown, member, is_only=len(members) == 1)) is not ABSENT:
            return value
    try:
        return _decoder(of)(text.encode())
    except msgspec.ValidationError:
        if text != "null":
            with suppress(msgspec.ValidationError):
                return _decoder(of)(msgspec.json.encode(text))
        raise
    except msgspec.DecodeError:
        return _decoder(of)(msgspec.json.encode(text))


def _read_shown(shown: Any, of: Any, *, is_only: bool) -> Any:
    """Read what is printed otherwise than a JSON decoder expects it, or else return `ABSENT`.

    That is bytes, the names of enum members, records, and the containers of these. `is_only` says that the
    value can have no other type than `of`, so that a record need not name its class.
    """
    kind: object = shown.__class__
    cls, arguments = class_in(of), get_args(of)
    if kind is str and isinstance(cls, EnumType) and shown in cls.__members__:
        return cls[shown]
    if kind is str and cls in (bytes, bytearray) and shown.startswith("0x"):
        return cls.fromhex(shown[2:])
    if kind is dict and is_record(cls):
        texts = {name: bytes(it).decode() for name, it in shown.items()}
        named = texts.pop(NAME_FIELD, None)
        has_fields = is_only and texts.keys() <= _field_types(of, cls, {}).keys()
        if named == f'"{cls.__name__}"' or (named is None and has_fields):
            types = _field_types(of, cls, texts)
            return construct_record(cls, {it: _read(texts[it], types[it]) for it in texts})
    if kind is dict and cls is dict and _is_shown_otherwise(of):
        key_type, item_type = arguments
        return {_read(it, key_type): _read(bytes(shown[it]).decode(), item_type) for it in shown}
    if kind is list and cls in (list, tuple, set, frozenset, deque) and _is_shown_otherwise(of):
        if cls is not tuple or arguments[-1] is ...:
            arguments = arguments[:1] * len(shown)
        if len(arguments) == len(shown):
            build: Callable[[Iterator[Any]], Any] = class_in(of)
            return build(map(_read, [bytes(it).decode() for it in shown], arguments, strict=False))
    return ABSENT


def _is_shown_otherwise(of: Any, around: tuple[Any, ...] = ()) -> bool:
    """Return True if a container's type has bytes, an enum or a record within it."""
    return of not in around and any(
        (cls := class_in(it)) in (bytes, bytearray)
        or isinstance(cls, EnumType)
        or is_record(cls)
        or _is_shown_otherwise(bare_type(it), (*around, of))
        for argument in get_args(of)
        for it in union_members(argument)
    )


@cached_by_type
def _decoder(of: Any) -> Any:
    with suppress(
        ConfigError
    ):  # A record's own validation covers the constraints that msgspec lacks.
        of = with_enforced_constraints(of, "")
    return json_decoder(extended(of), construct=True)
