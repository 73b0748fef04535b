"""Inspect and build *records*, the classes that have fields and their instances, through one interface.

These are structs, dataclasses, attrs classes, Pydantic models, named tuples and typed dicts.
`Since` marks a field that a later machine version added, and `Retired` one that it dropped.

Pydantic and attrs are optional. Their classes are recognized by their attributes, without an import.
"""

import builtins
import copy
import dataclasses
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, time
from enum import Enum
from functools import lru_cache, partial
from operator import attrgetter
from typing import (
    Annotated,
    Any,
    Final,
    NamedTuple,
    NotRequired,
    ReadOnly,
    Required,
    get_args,
    get_origin,
)

import msgspec
from msgspec import NODEFAULT

from mosaik._util.annotations import attribute_types, has_hidden_type
from mosaik.errors import ConfigError

#: The attribute of a Pydantic model comes first, because a failing `hasattr` is slow on a model.
_OBJECT_ATTRIBUTES: Final = ("__pydantic_fields_set__", "__dataclass_fields__", "__attrs_attrs__")
_RECORD_ATTRIBUTES: Final = (*_OBJECT_ATTRIBUTES, "__struct_fields__", "__total__", "_fields")
#: The slots of a Pydantic model.
_MODEL_STATE: Final = (
    "__dict__",
    "__pydantic_fields_set__",
    "__pydantic_extra__",
    "__pydantic_private__",
)
#: The class in which a struct keeps the factory of a field.
_STRUCT_FACTORY: Final = msgspec.defstruct("_", [("it", Any, [])]).__struct_defaults__[0].__class__
#: The version that retires whatever has no such mark.
NEVER: Final = sys.maxsize
#: The version of `Retired()`. No machine reaches it, so the recorded schema alone says when it has happened.
UNVERSIONED: Final = NEVER - 1
#: The attribute in which attrs caches a hash. The hash is valid in one process only.
CACHED_HASH: Final = "_attrs_cached_hash"
#: `frozendict`, if this Python has it.
FROZEN_DICTS: Final[tuple[Any, ...]] = (
    (vars(builtins)["frozendict"],) if "frozendict" in vars(builtins) else ()
)
DICTS: Final[tuple[Any, ...]] = (dict, *FROZEN_DICTS)


@dataclass(frozen=True, slots=True)
class Since:
    """Marks a field, an argument or a member of a union with the state machine version that added it.

    A class that implements `StateMachine` directly needs this mark for every addition, and so do the items of
    a stream. A `Machine` does not. The default of an argument with this mark, or of a field within such an
    argument, cannot change until the mark is dropped.

    A field is written as `note: Annotated[str, Since(2)] = ""` and must have a default. It is left out of the
    encoding while it equals that default, so code that predates it can decode the value. A member of a union
    is written as `Reserve | Annotated[Release, Since(2)]`, and one of a `Literal` as `Literal["email"] |
    Annotated[Literal["sms"], Since(2)]`. An enum lists its new members in the class attribute `__since__ =
    {"SMS": 2}`.

    The default must be the same on every node, so it cannot use `uuid4` or `now`, and it must not change
    while the field has this mark. For a numpy array, use the default None. In a named tuple or an
    ``array_like`` struct, fields with this mark come last, in the order of their versions.

    Enum members are stored by value, so add new members at the end of an enum that uses ``auto()``. A
    `Flag` cannot have ``__since__``, so use a set of enum members instead.

    Args:
        version: The first version of the machine that has the field or member, at least 1.

    Raises:
        ConfigError: `version` is not a positive integer.
    """

    version: int

    def __post_init__(self) -> None:
        if type(self.version) is not int or self.version < 1:
            raise ConfigError(f"Since takes a machine version of at least 1, not {self.version!r}")


@dataclass(frozen=True, slots=True)
class Retired:
    """Marks an attribute of a `Machine`, a field or an argument for removal.

    It is written as `pager: Annotated[str, Retired()] = ""` and must have a default. The stored values are
    deleted once every member of the group runs code with the mark. From then on the marked item has its
    default, a call that passes or stores another value is refused, and the declaration may be removed.

    A field that is part of a key or of an item in a set cannot be retired, because different keys could
    become equal. In a named tuple or an ``array_like`` struct, a retired field must stay declared if
    another field follows it. The log remembers a retired name, so it cannot be reused for an unrelated
    type.

    Also use the mark for an attribute that is empty, but that the old code may still write. If the old
    code fills the attribute during the rollout, a node whose code lacks it is refused at its next start.

    Args:
        version: Ties the removal to a version of the machine, at least 2. `migrate(version)` is then the
            last code that sees the stored values.

    Raises:
        ConfigError: `version` is neither None nor an integer from 2.
    """

    version: int | None = None

    def __post_init__(self) -> None:
        if self.version is not None and (type(self.version) is not int or self.version < 2):
            raise ConfigError(
                f"Retired takes no argument, or a machine version of at least 2, not {self.version!r}"
            )


@dataclass(frozen=True, slots=True)
class StoredAs:
    """Marks a renamed attribute of a `Machine`, field or argument with the name that it had at first.

    It is written as `phone: Annotated[str, StoredAs("fax")]`, and the mark must stay in the code. The stored
    state, and encoded calls, results and events, keep the old name, so old and new code work together. A
    renamed class sets `__tag__` instead, and an enum lists its renamed members in the class attribute
    `__stored_as__ = {"NEW": "OLD"}`.

    The keys of a `TypedDict` and the private attributes of a Pydantic model cannot be renamed.

    Args:
        name: The name in the log.

    Raises:
        ConfigError: `name` is not an identifier.
    """

    name: str

    def __post_init__(self) -> None:
        if type(self.name) is not str or not self.name.isidentifier():
            raise ConfigError(
                f'StoredAs takes the earlier name, as in StoredAs("fax"), not {self.name!r}'
            )


class CopiedDefault(partial[Any]):
    """A default factory that stands for a mutable default value, and returns a copy of that value."""


class RecordField(NamedTuple):
    """A field of a record class."""

    name: str
    annotation: Any
    default: Any = NODEFAULT
    factory: Any = NODEFAULT

    @property
    def stored_name(self) -> str:
        return stored_name_of(self.annotation, self.name)

    @property
    def since(self) -> int:
        return since_of(self.annotation)

    @property
    def retired(self) -> int:
        return retired_of(self.annotation)

    @property
    def has_default(self) -> bool:
        return self.default is not NODEFAULT or self.factory is not NODEFAULT

    def fixed_default(self) -> Any:
        """Return the default. Raise `TypeError` if the field has none, or it could differ between nodes."""
        if not self.has_default:
            raise TypeError(f"the field `{self.name}` has no default; give it one")
        if self.factory is NODEFAULT:
            return self.default
        value = self.factory()
        differs = value != self.factory()
        if type(differs) is not bool:  # An array compares each item.
            raise TypeError(f"the default of the field `{self.name}` cannot be compared; use None")
        # Two readings of a clock can be equal.
        if differs or isinstance(value, date | time):
            raise TypeError(
                f"the default of the field `{self.name}` would differ between nodes; give it a "
                "constant default, such as None"
            )
        return value


def is_default(value: Any, default: Any) -> bool:
    """Return True if a field's value equals its default, so that the encoding may leave the field out."""
    if value is default:
        return True
    # False equals 0, but is another value. An int that is passed for a float arrives as a float.
    is_alike = type(value) is type(default) or {type(value), type(default)} == {int, float}
    if is_alike and type(value) is deque and value.maxlen != default.maxlen:
        return False
    return is_alike and bool(value == default)


def since_of(annotation: Any) -> int:
    """Return the version in an annotation's `Since` mark, or 1 if it has no such mark.

    Only the outermost `Annotated` is examined.
    """
    marks = get_args(annotation)[1:] if get_origin(annotation) is Annotated else ()
    return max((mark.version for mark in marks if isinstance(mark, Since)), default=1)


def retired_of(annotation: Any) -> int:
    """Return the version in an annotation's `Retired` mark, or `NEVER` if it has no such mark.

    Only the outermost `Annotated` is examined. A mark without a version gives `UNVERSIONED`.
    """
    marks = get_args(annotation)[1:] if get_origin(annotation) is Annotated else ()
    versions = (mark.version or UNVERSIONED for mark in marks if isinstance(mark, Retired))
    return min(versions, default=NEVER)


def stored_name_of(annotation: Any, name: str) -> str:
    """Return the name under which the field `name` is stored, which differs if the field was renamed.

    The result is the name in the `StoredAs` mark of the annotation's outermost `Annotated`, or else `name`.
    """
    marks = get_args(annotation)[1:] if get_origin(annotation) is Annotated else ()
    return next((mark.name for mark in marks if isinstance(mark, StoredAs)), name)


def stored_member_name(member: Enum) -> str:
    """Return the name under which an enum's member is stored: its original name, if it was renamed."""
    renamed: dict[str, str] = getattr(type(member), "__stored_as__", {})
    return renamed_member(member.name, renamed) if renamed else member.name


def renamed_member(name: str, renamed: Mapping[str, str]) -> str:
    """Return the name that `renamed` gives to an enum's member, or the same name if it gives none.

    A combination of flags has a name such as "A|B", and each of its flags is looked up separately.
    """
    return name and "|".join(renamed.get(each, each) for each in name.split("|"))


def is_model(cls: Any) -> bool:
    """Return True for a Pydantic v2 model class."""
    return isinstance(cls, type) and hasattr(cls, "__pydantic_fields_set__")


def uses_enum_values(cls: Any) -> bool:
    """Return True for a Pydantic model that holds the values of enums in place of their members."""
    return is_model(cls) and bool(cls.model_config.get("use_enum_values"))


def is_attrs_class(cls: Any) -> bool:
    """Return True for a class that attrs has defined."""
    return isinstance(cls, type) and hasattr(cls, "__attrs_attrs__")


@lru_cache(maxsize=1024)
def caches_hash(cls: Any) -> bool:
    """Return True for an attrs class with `cache_hash=True`.

    An instance of such a class needs the attribute named `CACHED_HASH`, in which attrs keeps the hash.
    """
    code = getattr(cls.__hash__, "__code__", None)
    return code is not None and CACHED_HASH in code.co_names


def is_object_class(cls: Any) -> bool:
    """Return True for a dataclass, an attrs class or a Pydantic model."""
    return isinstance(cls, type) and any(hasattr(cls, name) for name in _OBJECT_ATTRIBUTES)


def is_record(cls: Any) -> bool:
    """Return True for any class that is encoded field by field."""
    return isinstance(cls, type) and any(hasattr(cls, name) for name in _RECORD_ATTRIBUTES)


def is_frozen(cls: Any) -> bool:
    """Return True if the instances of a class cannot change and are compared by their fields."""
    if config := getattr(cls, "__struct_config__", None):
        return bool(config.frozen and config.eq)
    if is_model(cls):
        return bool(cls.model_config.get("frozen"))
    if made := getattr(cls, "__dataclass_params__", None):
        return bool(made.frozen and cls.__eq__ is not object.__eq__)
    return cls.__setattr__.__name__ == "_frozen_setattrs" and cls.__eq__ is not object.__eq__


def is_extensible(cls: Any) -> bool:
    """Return True if a class only derives from a frozen dataclass or a named tuple.

    Its fields cannot be assigned, but Python lets a caller set any other attribute.
    """
    if issubclass(cls, tuple):
        return bool(cls.__dictoffset__)
    name = "__dataclass_params__"
    return hasattr(cls, name) and name not in vars(cls) and is_frozen(cls)


@lru_cache(maxsize=1024)
def fields_of(cls: Any) -> tuple[RecordField, ...]:
    """Return the fields of a record class in order. Type variables are not substituted.

    An annotation that uses an undefined name raises `NameError`.
    """
    if is_model(cls):
        return tuple(_model_fields(cls))
    if issubclass(cls, msgspec.Struct):
        return tuple(_struct_fields(cls))
    hints = attribute_types(cls)
    if dataclasses.is_dataclass(cls):
        return tuple(
            RecordField(
                each.name, hints[each.name], _given(each.default), _given(each.default_factory)
            )
            for each in dataclasses.fields(cls)
        )
    if is_attrs_class(cls):
        return tuple(
            _attrs_field(each, hints.get(each.name, each.type or Any))
            for each in cls.__attrs_attrs__
        )
    defaults = getattr(cls, "_field_defaults", {})
    return tuple(
        RecordField(name, _without_read_only(hints.get(name, Any)), defaults.get(name, NODEFAULT))
        for name in getattr(cls, "_fields", hints)
    )


@lru_cache(maxsize=1024)
def is_misread(cls: Any) -> bool:
    """Return True if msgspec cannot read a record's annotations, because of `ReadOnly` or a hidden type."""
    if is_model(cls):
        return False
    try:
        if hasattr(cls, "__total__"):
            return any(_without_read_only(it) is not it for it in attribute_types(cls).values())
        return has_hidden_type(cls)
    except NameError, TypeError:  # reported when a decoder is made
        return False


def _without_read_only(annotation: Any) -> Any:
    """Return the annotation of a key without `ReadOnly`, which concerns only type checkers."""
    origin: Any = get_origin(annotation)
    if origin not in (ReadOnly, Annotated, Required, NotRequired):
        return annotation
    given, *marks = get_args(annotation)
    inner = _without_read_only(given)
    if origin is ReadOnly:
        # The class lists such a key as required, unless its annotations are postponed. Then stored dicts may
        # lack the key, and they must stay readable.
        return get_args(inner)[0] if get_origin(inner) is Required else inner
    return annotation if inner is given else origin[(inner, *marks) if marks else inner]


def _struct_fields(cls: Any) -> Iterator[RecordField]:
    if not is_misread(cls):
        for each in msgspec.structs.fields(cls):
            yield RecordField(each.name, each.type, each.default, each.default_factory)
        return
    # `msgspec.structs.fields` would evaluate the annotations, and may fail on them.
    hints, names = attribute_types(cls), cls.__struct_fields__
    defaults = dict(zip(reversed(names), reversed(cls.__struct_defaults__), strict=False))
    for name in names:
        default = defaults.get(name, NODEFAULT)
        if type(default) is _STRUCT_FACTORY:
            yield RecordField(name, hints[name], factory=default.factory)
        else:
            yield RecordField(name, hints[name], default)


def _given(default: Any) -> Any:
    return NODEFAULT if default is dataclasses.MISSING else default


def _attrs_field(attribute: Any, annotation: Any) -> RecordField:
    attr = sys.modules["attr"]
    default = attribute.default
    converter = attribute.converter
    # A default that is computed from other fields is always encoded, so it counts as none.
    needs_instance = any(getattr(each, "takes_self", False) for each in (default, converter))
    if default is attr.NOTHING or needs_instance:
        return RecordField(attribute.name, annotation)

    is_factory = isinstance(default, attr.Factory)
    if converter is None and not is_factory:
        return RecordField(attribute.name, annotation, default)
    factory = default.factory if is_factory else CopiedDefault(copy.deepcopy, default)
    if converter is not None and hasattr(
        converter, "takes_field"
    ):  # an `attrs.Converter`, not a function
        given = [attribute] if converter.takes_field else []
        factory = partial(_converted, converter.converter, factory, *given)
    elif converter is not None:
        factory = partial(_converted, converter, factory)
    return RecordField(attribute.name, annotation, factory=factory)


def _converted(converter: Callable[..., Any], factory: Callable[[], Any], *arguments: Any) -> Any:
    """Apply a converter, which attrs does to a default too."""
    return converter(factory(), *arguments)


def _model_fields(cls: Any) -> Iterator[RecordField]:
    cls.model_rebuild()  # resolves forward references; its error is a NameError
    for name, info in cls.model_fields.items():
        marks = [mark for mark in info.metadata if isinstance(mark, Since | Retired | StoredAs)]
        annotation = Annotated[info.annotation, *marks] if marks else info.annotation
        if info.is_required() or getattr(info, "default_factory_takes_validated_data", False):
            yield RecordField(name, annotation)
        else:
            # Pydantic gives each instance its own copy of a mutable default.
            factory: Callable[[], Any] | None = info.default_factory
            if factory is None and info.default.__hash__ is None:
                factory = CopiedDefault(copy.deepcopy, info.default)
            if factory is None:
                yield RecordField(name, annotation, info.default)
            else:
                yield RecordField(name, annotation, factory=factory)


@lru_cache(maxsize=1024)
def private_fields_of(cls: Any) -> tuple[RecordField, ...]:
    """Return a Pydantic model's private attributes that have a default. Other classes have none."""
    fields: list[RecordField] = []
    for name, private in cls.__private_attributes__.items() if is_model(cls) else ():
        if private.default_factory is not None:
            fields.append(RecordField(name, Any, factory=private.default_factory))
        elif private.default is not sys.modules["pydantic_core"].PydanticUndefined:
            fields.append(RecordField(name, Any, private.default))
    return tuple(fields)


def model_builder(cls: Any) -> Callable[[dict[str, Any], set[str], dict[str, Any] | None], Any]:
    """Return a function that creates a Pydantic model as `pickle` does. No validator runs.

    The function takes the values of all fields, the names of the fields that were set explicitly, and the
    model's extra (undeclared) fields or None.
    """
    new = cls.__new__
    # Pydantic's own method only fills four slots, and filling them here takes half the time.
    has_own_state = cls.__setstate__.__qualname__ != "BaseModel.__setstate__"
    slots: Mapping[str, Any] = sys.modules["pydantic.main"].BaseModel.__dict__
    set_values, set_names, set_extra, set_private = (slots[it].__set__ for it in _MODEL_STATE)

    def build(values: dict[str, Any], fields_set: set[str], extra: dict[str, Any] | None) -> Any:
        if extra:
            if not extra.keys().isdisjoint(values):
                raise ValueError(f"an extra field of {cls.__name__} has the name of a declared one")
            fields_set = fields_set.union(extra)
        model = new(cls)
        if has_own_state:
            state = (values, fields_set, extra, None)
            model.__setstate__(dict(zip(_MODEL_STATE, state, strict=True)))
        else:
            set_values(model, values)
            set_names(model, fields_set)
            set_extra(model, extra)
            set_private(model, None)
        if extra is not None:
            # If the class declares this attribute, its value is in the dict and not in the slot.
            object.__setattr__(model, "__pydantic_extra__", extra)
        return model

    return build


def object_builder(cls: Any) -> Callable[[dict[str, Any]], Any]:
    """Return a function that creates a dataclass or attrs instance from all its fields.

    The function does not call `__init__`. It runs only the post-init hook, such as `__post_init__`.
    """
    new, put = object.__new__, object.__setattr__
    has_cached_hash, hook = caches_hash(cls), post_init_of(cls)

    def build(values: dict[str, Any]) -> Any:
        instance = new(cls)
        for name, value in values.items():
            put(instance, name, value)
        if has_cached_hash:
            put(instance, CACHED_HASH, None)
        if hook is not None:
            hook(instance)
        return instance

    return build


def values_getter(names: Sequence[str]) -> Callable[[Any], Sequence[Any]]:
    """Return a function that reads these attributes of an object."""
    if len(names) > 1:
        return attrgetter(*names)
    if names:
        name = names[0]
        return lambda value: (getattr(value, name),)
    return lambda _: ()


def construct_record(cls: Any, values: dict[str, Any]) -> Any:
    """Create an instance of `cls` by calling its constructor with `values`, which are keyed by field name.

    The value of a field with `init=False` is left out, because the constructor does not accept it.
    """
    return record_constructor(cls)(values)


def record_constructor(cls: Any) -> Callable[[dict[str, Any]], Any]:
    """Return a function that does what `construct_record` does for `cls`, for repeated use."""
    if is_model(cls) and not cls.__pydantic_root_model__:
        # These options need Pydantic 2.11.
        options = {"by_alias": False, "by_name": True} if _has_aliases(cls) else {}
        return partial(cls.model_validate, **options)
    if is_attrs_class(cls):
        keywords = {each.name: each.alias for each in cls.__attrs_attrs__ if each.init}
    elif hasattr(cls, "__dataclass_fields__"):
        keywords = {each.name: each.name for each in dataclasses.fields(cls) if each.init}
    else:
        return lambda values: cls(**values)
    unchanged = {name for name, keyword in keywords.items() if name == keyword}

    def construct(values: dict[str, Any]) -> Any:
        if unchanged.issuperset(values):
            return cls(**values)
        return cls(**{keywords[name]: value for name, value in values.items() if name in keywords})

    return construct


@lru_cache(maxsize=256)
def _has_aliases(model: Any) -> bool:
    return any(info.validation_alias for info in model.model_fields.values())


def post_init_of(cls: Any) -> Any:
    """Return the method that a record's generated `__init__` calls last, or None."""
    return getattr(cls, "__attrs_post_init__" if is_attrs_class(cls) else "__post_init__", None)
