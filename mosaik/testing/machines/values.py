"""Draw the arguments of commands from their annotations, and write values as Python source.

Hypothesis' `from_type` draws the types that are not listed here. It cannot do the whole job: it draws no
datetime with a time zone, and cannot put an earlier value into a field of a record.
"""

from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from itertools import product
from math import inf, isfinite, nan
from typing import Annotated, Any, Final, NotRequired, Required, get_args, get_origin

from hypothesis import strategies as st

from mosaik.encoding.annotations import bound_fields, union_members
from mosaik.encoding.records import fields_of, is_model, is_record
from mosaik.encoding.text_classes import from_text, text_classes_of
from mosaik.encoding.wire_type import validated_class
from mosaik.primitives.ids import Digest

#: The most earlier values to keep of each class.
_KEPT: Final = 20
#: Collections at this depth are empty, which ends a recursive type.
_MAX_DEPTH: Final = 5
_ZONES: Final = st.sampled_from([None, UTC, timezone(timedelta(hours=-9, minutes=-30))])
#: About the log time at which `MachineHarness` starts.
_NOW: Final = datetime.fromisoformat("2023-11-15")
_SMALL: Final = st.integers(0, 10)
# Ordinary values are frequent, so that sequences get past a machine's validation. An integer is never
# merely large, because `"x" * n` would then fill the memory instead of failing.
_SCALARS: Final[dict[Any, st.SearchStrategy[Any]]] = {
    int: _SMALL | st.integers(-1000, 1000) | st.sampled_from([0, 1, -1, 2**63 - 1, -(2**63)]),
    float: _SMALL.map(float) | st.floats() | st.sampled_from([0.5, -1.0, nan, inf, -inf]),
    Decimal: _SMALL.map(Decimal)
    | st.decimals(-1000, 1000, places=2)
    | st.sampled_from(["NaN", "sNaN", "Infinity", "-Infinity", "-0", "1E+999999"]).map(Decimal),
    str: st.sampled_from("abc")
    | st.sampled_from(["", " ", "-1", "ß", "a/b", "\0"])
    | st.text(max_size=20),
    datetime: st.builds(
        datetime.replace,
        st.datetimes(_NOW - timedelta(30), _NOW + timedelta(30))
        | st.datetimes()
        | st.sampled_from([datetime.min, datetime.max]),  # noqa: DTZ901 - gets a zone
        tzinfo=_ZONES,
    ),
    time: st.builds(time.replace, st.times(), tzinfo=_ZONES),
}
#: Each kind of path, address, URL and secret accepts some of these.
_TEXTS: Final = (
    *("abcd", "/a/b", "192.0.2.1", "192.0.2.2", "2001:db8::1", "2001:db8::2"),
    *(
        f"{scheme}://example.com/a"
        for scheme in ("https", "wss", "ftp", "file", "postgres", "redis")
    ),
)
_ANY: Final = int | str | float | bool | bytes | list[Any] | dict[str, Any] | None


class Values:
    """Generates the arguments for one sequence of commands. Half of them are earlier arguments or results."""

    def __init__(self) -> None:
        self._earlier: defaultdict[type, dict[str, Any]] = defaultdict(dict)

    def remember(self, value: Any) -> None:
        """Make a value and its parts available to later draws."""
        cls = value.__class__
        if cls in (list, tuple, deque) or _is_a(cls, Mapping, AbstractSet):
            parts = value.items() if _is_a(cls, Mapping) else value
            for part in sorted(parts, key=repr)[:_KEPT]:
                self.remember(part)
        elif (text := repr(value)) not in (kept := self._earlier[cls]):
            kept[text] = value
            if len(kept) > _KEPT:
                del kept[next(iter(kept))]
            for field in fields_of(cls) if is_record(cls) else ():
                self.remember(getattr(value, field.name))

    def draw(self, draw: st.DrawFn, of: Any, marks: tuple[Any, ...] = (), depth: int = 0) -> Any:
        """Generate a value of the type `of`, trying to meet the constraints in `marks`.

        The value may still violate a constraint, and the validation of its class may raise.
        """
        members = sorted(union_members(of), key=lambda each: each is not type(None))
        of = draw(st.sampled_from(members)) if len(members) > 1 else members[0]
        cls, args = validated_class(of) or get_origin(of) or of, get_args(of)
        if cls in (Annotated, Required, NotRequired, Final):
            return self.draw(draw, args[0], (*marks, *args[1:]), depth)
        if cls in (Any, object):
            return self.draw(draw, _ANY, marks, depth)
        if depth and self._earlier.get(cls) and draw(st.booleans()):
            return draw(st.sampled_from(list(self._earlier[cls].values())))
        if classes := text_classes_of(cls):
            return draw(st.sampled_from(_examples_of(classes)))
        if is_record(cls):
            values: dict[str, Any] = {}
            for field in bound_fields(of):
                own = cls.model_fields[field.name].metadata if is_model(cls) else ()
                values[field.name] = self.draw(draw, field.annotation, tuple(own), depth + 1)
            return cls(**_keywords(cls, values))
        if cls is tuple and args and args[-1] is not ...:
            return tuple(self.draw(draw, each, (), depth + 1) for each in args)
        if isinstance(cls, type) and (args or cls in (list, tuple, set, frozenset, dict)):
            return self._collection(draw, cls, args or (Any, Any), marks, depth + 1)
        return draw(_scalar(cls if cls in _SCALARS else of, marks))

    def _collection(
        self, draw: st.DrawFn, cls: Any, args: tuple[Any, ...], marks: tuple[Any, ...], depth: int
    ) -> Any:
        count = (_limit(marks, "min_length") or 0) + draw(st.integers(0, 4 * (depth < _MAX_DEPTH)))
        items = [self.draw(draw, args[0], (), depth) for _ in range(count)]
        if _is_a(cls, Mapping):
            return {key: self.draw(draw, args[1], (), depth) for key in items}
        return items if cls is Sequence else cls(items)


def _examples_of(classes: tuple[Any, ...]) -> list[Any]:
    """Return sample values of classes that are parsed from text, such as paths, addresses and URLs."""
    values: list[Any] = []
    for cls, text in product(classes, _TEXTS):
        with suppress(ValueError):
            values.append(from_text(cls, text))
    return values


def _is_a(of: Any, *bases: Any) -> bool:
    return isinstance(of, type) and issubclass(of, bases)


def _limit(marks: tuple[Any, ...], name: str) -> Any:
    """Return the constraint `name`, such as ``min_length``, from a type's annotations, or None.

    msgspec and Pydantic use the same names for their constraints.
    """
    return next((it for mark in marks if (it := getattr(mark, name, None)) is not None), None)


def _scalar(of: Any, marks: tuple[Any, ...]) -> st.SearchStrategy[Any]:
    if _is_a(of, Digest):
        return st.binary(min_size=32, max_size=32).map(of.from_bytes)
    if (pattern := _limit(marks, "pattern")) is not None:
        return st.from_regex(str(getattr(pattern, "pattern", pattern)), fullmatch=True)
    if _is_a(of, str) and (least := _limit(marks, "min_length") or 0) > 1:
        return st.text(min_size=least, max_size=_limit(marks, "max_length"))
    usual: st.SearchStrategy[Any] = _SCALARS[of] if of in _SCALARS else st.from_type(of)
    bounds = [it for name in ("ge", "gt", "le", "lt") if (it := _limit(marks, name)) is not None]
    if bounds and of in (int, float, Decimal):
        return st.sampled_from([of(it + step) for it in bounds for step in (0, 1, -1)]) | usual
    return usual


def _keywords(cls: Any, values: dict[str, Any]) -> dict[str, Any]:
    """Return the keyword arguments that construct a record from the values of its fields."""
    if is_model(cls):
        return {cls.model_fields[name].alias or name: value for name, value in values.items()}
    if hasattr(cls, "__attrs_attrs__"):
        return {each.alias: values[each.name] for each in cls.__attrs_attrs__ if each.init}
    fields = getattr(cls, "__dataclass_fields__", {})
    return {name: it for name, it in values.items() if name not in fields or fields[name].init}


class Source:
    """Writes values as Python source code. `imports` collects the import statements that the code needs."""

    def __init__(self) -> None:
        self.imports: Final[set[str]] = set()

    def name(self, named: Any, default: str = "") -> str:
        """Return the name of a class or function, or `default` for one without a name."""
        path: str = getattr(named, "__qualname__", "")
        name = path.rpartition("<locals>.")[2].partition("[")[0]
        if not name or "<" in name:
            return default
        if "<" not in path and named.__module__ not in ("builtins", "__main__"):
            self.imports.add(f"from {named.__module__} import {name.partition('.')[0]}")
        return name

    def of(self, value: Any) -> str:
        cls = value.__class__
        if cls is dict:
            return f"{{{', '.join(f'{self.of(k)}: {self.of(v)}' for k, v in value.items())}}}"
        if cls in (list, tuple, set, frozenset):
            items = map(self.of, value)
            listed = f"[{', '.join(items if cls in (list, tuple) else sorted(items))}]"
            return listed if cls is list else f"{cls.__name__}({listed if value else ''})"
        name = self.name(cls)
        if is_record(cls):
            fields = _keywords(cls, {it.name: getattr(value, it.name) for it in fields_of(cls)})
            return f"{name}({', '.join(f'{key}={self.of(it)}' for key, it in fields.items())})"
        if isinstance(value, Enum):
            is_named = value.name in cls.__members__
            return f"{name}.{value.name}" if is_named else f"{name}({self.of(value.value)})"
        if isinstance(value, date | time):
            return f"{name}.fromisoformat({value.isoformat()!r})"
        if isinstance(value, Digest):
            return f"{name}.from_bytes({bytes(value)!r})"
        if cls is float and not isfinite(value):
            return f"float('{value}')"
        return repr(value).removeprefix("datetime.")
