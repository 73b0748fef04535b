"""Select rows by the values of their fields, for ``mosaik state show --where``."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from mosaik._util.validation import did_you_mean
from mosaik.admin.state.text import key_matcher, key_text
from mosaik.admin.state.values import NoValue, Record
from mosaik.encoding.masking import Masked
from mosaik.errors import ConfigError

#: The most field names that are remembered for an error. The keys of dicts count, so there may be many.
_MAX_NAMES = 100


def rows_where(
    rows: Iterable[tuple[Any, Any]], conditions: Sequence[tuple[str, str]]
) -> Iterator[tuple[Any, Any]]:
    """Yield the rows that meet all conditions. A condition is a dotted path and the printed form of a value.

    Raises:
        ConfigError: A field is a secret, or no row has it. An empty result would then be misleading.
    """
    tests = [_Condition(*each) for each in conditions]
    is_empty = True
    for key, value in rows:
        is_empty = False
        results = [each.holds(value) for each in tests]  # Each must see every row.
        if all(results):
            yield key, value
    for each in () if is_empty else tests:
        each.require_field()


class _Condition:
    def __init__(self, path: str, text: str) -> None:
        self._path, self._steps = path, path.split(".")
        self._matches = key_matcher(text)
        self._has_field = False
        self._others: set[str] = set()

    def holds(self, value: Any) -> bool:
        for depth, step in enumerate(self._steps):
            fields = _fields_of(value)
            if (value := fields.get(step, NoValue.ABSENT)) is NoValue.ABSENT:
                if not self._has_field and len(self._others) < _MAX_NAMES:
                    names = [*fields][:_MAX_NAMES]
                    self._others.update(".".join([*self._steps[:depth], it]) for it in names)
                return False
            if isinstance(value, Masked):
                raise ConfigError(
                    f"{self._path} is a secret, and is masked; search by another field"
                )
        self._has_field = True
        return self._matches(value)

    def require_field(self) -> None:
        if not self._has_field:
            hint = did_you_mean(self._path, self._others)
            raise ConfigError(f"no row has the field {self._path!r:.100}; {hint:.1000}")


def _fields_of(value: Any) -> dict[str, Any]:
    if value.__class__ is Record:
        fields: dict[str, Any] = value.fields
        return fields
    if value.__class__ is list:
        return {str(position): it for position, it in enumerate(value)}
    return (
        {key_text(key): it for key, it in value.items()}
        if issubclass(value.__class__, dict)
        else {}
    )
