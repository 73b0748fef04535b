"""`Key`, with which the conditions of a transaction are written as comparisons."""

from typing import Final

from mosaik.machines.key_value import Compare, Range
from mosaik.machines.key_value.ranges import Field
from mosaik.machines.key_value.requests import Operator


class _Attribute[T: (int, bytes)]:  # noqa: PLW1641 - it is not a value
    """One attribute of a stored key or of a range of keys, such as the value or the version.

    Comparing this object with ``==``, ``<`` and so on returns a transaction's condition instead of a bool.
    """

    def __init__(self, keys: Range, field: Field) -> None:
        self._keys: Final = keys
        self._field: Final[Field] = field

    def _compare(self, operator: Operator, operand: T) -> Compare:
        return Compare(self._keys.key, self._field, operator, operand, self._keys.end)

    def __eq__(self, operand: T) -> Compare:  # type: ignore[override]
        return self._compare("==", operand)

    def __ne__(self, operand: T) -> Compare:  # type: ignore[override]
        return self._compare("!=", operand)

    def __lt__(self, operand: T) -> Compare:
        return self._compare("<", operand)

    def __gt__(self, operand: T) -> Compare:
        return self._compare(">", operand)

    def __le__(self, operand: T) -> Compare:
        return self._compare("<=", operand)

    def __ge__(self, operand: T) -> Compare:
        return self._compare(">=", operand)


class Key:
    """A key in the conditions of a transaction, as in ``Key("mode").value == b"fast"``.

    If the key does not exist, every comparison of its value is false, and its other attributes are 0.

    Args:
        key: The key.
        prefix: The condition must hold for all keys that start with ``key``.

    Attributes:
        value: The key's value. Compare this attribute, and the next four, with ``==``, ``!=``, ``<`` and so
            on.
        revision: The revision of the key's last put.
        create_revision: The revision of the put that created the key.
        version: The number of puts to the key.
        lease: The id of the key's lease.
        exists: The condition that the key exists.
        is_absent: The condition that the key does not exist.
    """

    def __init__(self, key: str, *, prefix: bool = False) -> None:
        keys = Range.prefix(key) if prefix else Range(key)
        self.value: Final = _Attribute[bytes](keys, "value")
        self.revision: Final = _Attribute[int](keys, "revision")
        self.create_revision: Final = _Attribute[int](keys, "create_revision")
        self.version: Final = _Attribute[int](keys, "version")
        self.lease: Final = _Attribute[int](keys, "lease")
        self.exists: Final = self.version > 0
        self.is_absent: Final = self.version == 0
