"""Check constraints such as ``Field(gt=0)`` on the fields of the records within a new command or query.

msgspec ignores them, and a `msgspec.Meta` in their place would also apply to stored values, which may break
them. So they are no part of a type's schema, and are checked on the values. Pydantic's own classes have
checked their fields, but not those of a plain record that they were given.

The metadata is recognized by its attributes and its module, because both of its packages are optional.
"""

import operator
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import tzinfo
from enum import Enum, auto
from math import remainder
from typing import Annotated, Any, Final, Literal, get_args, get_origin, is_typeddict

from msgspec import UNSET

from mosaik.encoding.annotations import (
    annotations_within,
    bare_type,
    bound_fields,
    class_in,
    is_union,
    parts_of,
    unaliased,
)
from mosaik.encoding.records import RecordField, fields_of, is_default, is_record
from mosaik.encoding.registered import CONVERTERS
from mosaik.encoding.type_info import cached_by_type
from mosaik.encoding.wire_type import is_json_alias, validated_class
from mosaik.errors import CodecError
from mosaik.primitives.call_names import NAME_FIELD
from mosaik.state_machine.protocol.calls import text_of

#: Raises `CodecError` if a value breaks a constraint. A value of another type is left to the codec.
type Check = Callable[[Any], None]

PACKAGES: Final = ("pydantic", "annotated_types")
#: Metadata of those packages that accepts every value which msgspec decodes.
_HARMLESS: Final = frozenset(
    (
        *("Discriminator", "DocInfo", "Doc", "Examples", "FailFast", "PlainSerializer"),
        *("SerializeAsAny", "SkipValidation", "Strict", "Tag", "Unit", "WithJsonSchema"),
        "WrapSerializer",
    )
)


class _Place(Enum):
    """Where an annotation stands, which decides whether its constraints have been checked already."""

    #: A field of a plain record, which nothing else checks.
    RECORD = auto()
    #: An argument of a `Machine`'s call, whose constraints have become a `msgspec.Meta`.
    ARGUMENT = auto()
    #: A field of one of Pydantic's classes.
    MODEL = auto()
    #: A field of a plain record within such a class. Its validators may have run, and must not run again.
    RECORD_IN_MODEL = auto()


def _place_within(record: Any, outer: _Place) -> _Place:
    cls = get_origin(record) or record
    if hasattr(cls, "__pydantic_validator__") or (outer is _Place.MODEL and is_typeddict(cls)):
        return _Place.MODEL
    # A generic call is subscripted with types that have no `msgspec.Meta`.
    if (
        getattr(getattr(record, "__struct_config__", None), "tag_field", "") == NAME_FIELD
        and cls is record
    ):
        return _Place.ARGUMENT
    is_in_model = outer in (_Place.MODEL, _Place.RECORD_IN_MODEL)
    return _Place.RECORD_IN_MODEL if is_in_model else _Place.RECORD


def _is_multiple(value: Any, step: Any) -> bool:
    if isinstance(value, float):  # As for Pydantic, 0.3 is a multiple of 0.1.
        return abs(remainder(value, step)) <= 1e-9
    return not value % step


def _has_zone(value: Any, zone: Any) -> bool:
    if isinstance(zone, str | tzinfo):
        return str(value.tzinfo) == str(zone)
    return (value.tzinfo is None) == (zone is None)


#: The test for each constraint of `annotated_types`, by the name of its only attribute.
_TESTS: Final[dict[str, Callable[[Any, Any], Any]]] = {
    **{name: getattr(operator, name) for name in ("gt", "ge", "lt", "le")},
    "multiple_of": _is_multiple,
    "min_length": lambda value, least: len(value) >= least,
    "max_length": lambda value, most: len(value) <= most,
    "func": lambda value, predicate: predicate(value),
    "tz": _has_zone,
}


def is_field_info(value: object) -> bool:
    """Return True for what Pydantic's `Field` returns."""
    names = ((cls.__module__, cls.__name__) for cls in type(value).__mro__)
    return ("pydantic.fields", "FieldInfo") in names


def package_of(value: object) -> str:
    """Return the top-level package that defines the class of a value."""
    return type(value).__module__.partition(".")[0]


def constraints_in(metadata: Iterable[Any]) -> Iterator[Any]:
    """Yield the single constraints and validators that these items of `Annotated` stand for."""
    for each in metadata:
        if is_field_info(each) or hasattr(each, "__is_annotated_types_grouped_metadata__"):
            yield from constraints_in(getattr(each, "metadata", each))
        elif package_of(each) not in PACKAGES:
            if hasattr(each, "__get_pydantic_core_schema__"):
                yield each
        elif type(each).__name__ not in _HARMLESS:
            yield each


@cached_by_type
def constraint_check(of: Any) -> Check | None:
    """Return the check for the values of a type of commands or queries, or None if it would do nothing."""
    return _Planner().plan(of, "", _Place.RECORD)


class _Planner:
    """Builds the check of one type from those of its parts."""

    def __init__(self) -> None:
        self._known: Final[dict[tuple[Any, str, _Place], Check | None]] = {}

    def plan(self, part: Any, path: str, place: _Place) -> Check | None:
        """Return the check of a part of the type, which `path` names, or None if it needs none."""
        if not any(_is_constrained(each) for _, each in annotations_within(part)):
            return None
        origin = get_origin(part) or part
        if not (is_record(origin) or hasattr(origin, "__value__")):
            return self._plan(part, path, place)
        key, known = (origin, repr(get_args(part)), place), self._known
        if key not in known:
            # The type may contain itself.
            known[key] = lambda value: (known[key] or _accept)(value)  # noqa: PLW0108 - read later
            known[key] = self._plan(part, path, place)
        return known[key]

    def _plan(self, part: Any, path: str, place: _Place) -> Check | None:
        if is_json_alias(part):
            return None
        if is_record(get_origin(part) or part):
            return self._record(part, place)
        parts = [*parts_of(part, path)]
        inner = [self.plan(each, at, place) for at, each in parts]
        own = _own_checks(part, path, place)
        if not (own or any(inner)):
            return None
        if is_union(part):
            return _either([each for _, each in parts], inner)
        if own or bare_type(unaliased(part)) is not part:
            return _all([*filter(None, inner), *own])
        return _of_items(part, [each or _accept for each in inner])

    def _record(self, part: Any, place: _Place) -> Check | None:
        cls = get_origin(part) or part
        place = _place_within(part, place)
        fields: list[tuple[str, Any, Check]] = []
        for field in bound_fields(part):
            annotated: Any = Annotated
            of = field.annotation
            of = annotated[of, field.default] if is_field_info(field.default) else of
            path = f"{cls.__name__}.{field.name}"
            if check := self.plan(of, path, place):
                fields.append((field.name, _default_of(field), check))
        expected, read = (dict, dict[str, Any].get) if is_typeddict(cls) else (cls, getattr)

        def check_record(record: Any) -> None:
            for name, default, check in fields if isinstance(record, expected) else ():
                # Pydantic does not check a default either, and an older caller cannot replace it.
                if (value := read(record, name, UNSET)) is not UNSET and not is_default(
                    value, default
                ):
                    check(value)

        return check_record if fields else None


def _accept(_value: object) -> None:
    pass


def _default_of(field: RecordField) -> Any:
    """Return a field's default, without calling a factory that may have effects."""
    is_plain = field.factory in (list, dict, set, tuple, str)
    return field.fixed_default() if is_plain else field.default


def _metadata_of(part: Any) -> list[Any]:
    return [*constraints_in(get_args(part)[1:])] if get_origin(part) is Annotated else []


def _is_constrained(part: Any) -> bool:
    if is_record(cls := get_origin(part) or part) and cls not in CONVERTERS:
        return any(is_field_info(each.default) for each in fields_of(cls))
    return validated_class(part) is not None or bool(_metadata_of(part))


def _own_checks(part: Any, path: str, place: _Place) -> list[Check]:
    """Return the checks of the constraints on an annotation itself."""
    if place in (_Place.ARGUMENT, _Place.MODEL):
        return []
    if validated_class(part) is not None:
        return [_raising(path, part.__name__, _validation(part, []))]
    checks: list[Check] = []
    others: list[Any] = []
    for each in _metadata_of(part):
        name = next(iter(getattr(each, "__dataclass_fields__", ())), "")
        if package_of(each) == "annotated_types" and name in _TESTS:
            checks.append(_raising(path, repr(each), _test(name, getattr(each, name))))
        elif place is _Place.RECORD or not type(each).__name__.endswith("Validator"):
            others.append(each)
    if others and "pydantic" in sys.modules:
        checks.append(_raising(path, "its annotation", _validation(get_args(part)[0], others)))
    return checks


def _test(name: str, limit: Any) -> Callable[[Any], str]:
    test = _TESTS[name]
    return lambda value: "" if value is None or test(value, limit) else "pass a value that does"


def _validation(of: Any, metadata: list[Any]) -> Callable[[Any], str]:
    """Return a function that lets Pydantic validate a value, and returns the problem or ""."""
    pydantic = sys.modules["pydantic"]
    annotated: Any = Annotated
    try:
        adapter = pydantic.TypeAdapter(annotated[of, *metadata, None])
    except pydantic.PydanticUserError:  # It does not know the class, such as a struct.
        adapter = pydantic.TypeAdapter(annotated[Any, *metadata, None])

    def validate(value: Any) -> str:
        try:
            result = adapter.validate_python(value)
        except pydantic.ValidationError as error:
            return str(error.errors()[0]["msg"])  # The whole text would show the value.
        if result is not value and (result != value) is True:
            return "it would change the value. Pass the changed one, or make the class a Pydantic model"
        return ""

    return validate


def _raising(path: str, constraint: str, problem_of: Callable[[Any], str]) -> Check:
    def check(value: Any) -> None:
        try:
            problem = problem_of(value)
        except Exception as error:  # noqa: BLE001 - a validator is the application's code
            problem = text_of(error) or type(error).__name__
        if problem:
            raise CodecError(f"{path or 'the call'} does not satisfy {constraint}: {problem}")

    return check


def _all(checks: list[Check]) -> Check:
    def check_all(value: Any) -> None:
        for check in checks:
            check(value)

    return check_all


def _of_items(part: Any, checks: list[Check]) -> Check:
    """Return the check of a container, given those of its keys and values, its positions, or its items."""
    cls = class_in(part)
    if not (isinstance(cls, type) and issubclass(cls, Iterable)):
        return _all(checks)  # It is a qualifier, such as `Final`.
    is_mapping, is_fixed = issubclass(cls, Mapping), cls is tuple and ... not in get_args(part)

    def check_items(container: Any) -> None:
        if not hasattr(container, "__iter__") or is_mapping != isinstance(container, Mapping):
            return
        rows = container.items() if is_mapping else [container] if is_fixed else zip(container)
        for row in rows:
            for check, value in zip(checks, row, strict=False):
                check(value)

    return check_items


def _either(members: list[Any], checks: list[Check | None]) -> Check:
    """Return the check of a union. A value must pass that of one member whose class it has."""
    classes = [*map(_class_of_values, members)]
    by_class = {cls: it for cls, it in zip(classes, checks, strict=True) if is_record(cls)}
    by_class = {cls: check for cls, check in by_class.items() if classes.count(cls) == 1}

    def check_union(value: Any) -> None:
        if (cls := value.__class__) in by_class:
            if check := by_class[cls]:
                check(value)
            return
        failure = None
        for member, expected, check in zip(members, classes, checks, strict=True):
            if (
                value in get_args(bare_type(member))
                if expected is Literal
                else isinstance(value, expected)
            ):
                try:
                    (check or _accept)(value)
                except CodecError as error:
                    failure = failure or error
                else:
                    return
        if failure is not None:
            raise failure

    return check_union


def _class_of_values(member: Any) -> Any:
    """Return `Literal`, or what `isinstance` needs to find the values of a union's member."""
    member = bare_type(unaliased(member))
    if is_union(member):
        return tuple(_class_of_values(it) for it in get_args(member) if class_in(it) is not Literal)
    cls = validated_class(member) or class_in(member)
    if cls is Any or not (cls is Literal or isinstance(cls, type)):
        return object
    return dict if is_typeddict(cls) else (int, float) if cls is float else cls
